# Redis with its own replication. Each connection has one leg, at the writable server. Between sttcp service freeze and
# sttcp service thaw, an operator can make the replica writable, and open connections continue there: docs/DATA.md.
# While no server is writable, new clients wait for up to queue_timeout.
node:
  name: g1
virtual_ips:
  - name: data
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: redis
        ports: [6379]
        protocol: redis         # when a connection moves, the gateway replays its AUTH, HELLO and SELECT
        legs: 1
        stateful: false         # Redis copies the data, not the gateway
        servers:
          - {name: r1, address: 10.9.0.11}
          - {name: r2, address: 10.9.0.12}
        health:                 # only the writable server passes
          send: "INFO replication\r\nQUIT\r\n" # with a password, begin with "AUTH PASSWORD\r\n"
          expect: 'role:master'
          timeout: 1s
