# PostgreSQL with streaming replication. Each connection has one leg, at the writable server.
# While no server is writable, new clients wait for up to queue_timeout: docs/DATA.md.
node:
  name: g1
virtual_ips:
  - name: data
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: postgres
        ports: [5432]
        protocol: postgres      # new clients wait during a promotion
        legs: 1
        stateful: false         # PostgreSQL copies the data, not the gateway
        servers:
          - {name: p1, address: 10.9.0.11}
          - {name: p2, address: 10.9.0.12}
        health:                 # only the writable server passes; needs PostgreSQL 14 or newer
          # Logs in as the user sttcp, and out again. \x26 is 33 plus the length of the user's name, and \x0b is 5 plus
          # that of the password.
          send: "\0\0\0\x26\0\x03\0\0user\0sttcp\0database\0postgres\0\0p\0\0\0\x0bsecret\0X\0\0\0\x04"
          expect: 'in_hot_standby\x00off'
          interval: 500ms       # each check starts a process at the server
          timeout: 1s
