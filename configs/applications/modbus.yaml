# Two Modbus TCP servers that both execute every write.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: modbus
        ports: [502]
        protocol: modbus        # lets a server that returns join the open connections
        stateful: true          # the registers outlast a connection
        serialize: true         # clients may share data; one slow request delays all clients
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
