# Two mail servers that both accept each mail.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mail
        ports: [25]
        protocol: smtp          # ignores differences in host names and queue ids; a restarted server rejoins between two mails
        legs: 2                 # both servers execute every request, including writes
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
