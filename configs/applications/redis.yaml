# Two Redis servers that both execute every command. With replication by Redis itself, use replicated-redis.yaml instead.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: redis
        ports: [6379]
        protocol: redis         # replays AUTH, SELECT and the like at a server that returns; its check notices a restart
        stateful: true
        serialize: true         # clients may share data; one slow request delays all clients
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
