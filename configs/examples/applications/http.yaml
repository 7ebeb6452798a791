# Two web servers with the same files. A download continues at the next byte when its server dies.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: web
        ports: [80]
        protocol: http          # if a server fails during a read, the other server repeats the request and continues the response
        legs: 1                 # one server executes each request
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
