# Two Redis servers that both execute every command. With replication by Redis itself, use replicated-redis.yaml instead.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: redis
        ports: [6379]
        protocol: redis         # replays AUTH, SELECT and the like at a server that returns; its check notices a restart
        legs: 2                 # both servers execute every request, including writes
        stateful: true
        serialize: true         # both servers get all clients' requests in the same order; a slow request delays everyone
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
