# Two Modbus servers that both execute every write. A server that has missed a write is stale and
# gets no packets until an operator has copied the data from the other one: sttcp service freeze,
# copy, sttcp server ready --copied.
node:
  name: g1
virtual_ips:
  - name: data
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: modbus
        ports: [502]
        protocol: modbus
        legs: 2                 # both servers execute every request, including writes
        servers:                # exactly two, because each one needs all the data
          - {name: m1, address: 10.9.0.11}
          - {name: m2, address: 10.9.0.12}
        stateful: true
        rejoin: manual
        # The check reads the input registers 0 and 1, where these servers keep the time of their start. If the captured bytes
        # change, the server was restarted.
        health:
          send: "\0\x01\0\0\0\x06\x01\x04\0\0\0\x02"
          expect: '^\x00\x01\x00\x00\x00\x07\x01\x04\x04([\x00-\xff]{4})'
drain: 10s
