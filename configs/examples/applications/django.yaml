# A web application whose servers share a database. Each request must be executed only once, so a connection has one server.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: shop
        ports: [8000]
        protocol: http          # the gateway never repeats a write, and another server repeats a GET whose server fails
        legs: 1                 # one server executes each request
        health: {timeout: 5s}   # the check waits for a free thread, as any request does
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
