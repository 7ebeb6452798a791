# Two PostgreSQL servers that both execute every statement. With streaming replication, use replicated-postgres.yaml instead.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: postgres
        ports: [5432]
        protocol: postgres      # ignores differences in process id and cancel key; replays the login at a server that returns
        legs: 2                 # both servers execute every request, including writes
        stateful: true
        health: {interval: 500ms} # each check starts a process at the server
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
