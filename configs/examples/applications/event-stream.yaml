# Server-sent events. Both servers must send the same events in the same order.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: events
        ports: [8000]
        protocol: http          # ignores the Date header when it compares the responses
        legs: 2                 # a stream cannot be repeated, so both servers send it; both also execute every write
        stateful: false         # the servers keep no data that clients change
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
