# WebSockets whose server keeps state only in the connection, and answers the same messages in the same way.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: calculator
        ports: [80]
        protocol: http          # a connection begins as HTTP
        legs: 2                 # a WebSocket survives its server only with two legs; both servers execute every write
        stateful: false         # the servers keep no data that clients change
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
