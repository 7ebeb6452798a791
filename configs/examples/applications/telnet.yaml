# Two servers with the same accounts and programs. Both execute all that a user types.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: terminal
        ports: [23]
        protocol: telnet
        legs: 2                 # both servers execute every request, including writes
        stateful: false         # true if users change files that each server keeps
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
