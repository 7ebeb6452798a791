# Two Modbus TCP servers that both execute every write.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: modbus
        ports: [502]
        protocol: modbus        # lets a server that returns join the open connections
        legs: 2                 # both servers execute every request, including writes
        stateful: true          # each server stores registers, so a server that has missed a write is taken out
        serialize: true         # both servers get all clients' requests in the same order; a slow request delays everyone
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
