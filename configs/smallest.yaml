# The smallest useful configuration. Clients connect to 10.9.0.100:80. Both servers serve every
# connection, and clients do not notice when one of them fails. Both also execute every write, so
# add `protocol: http` for a web application with a database. Everything else has a default;
# explained.yaml has every key.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: web
        ports: [80]
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
