# Three gateways share one address, and the router spreads the flows over them (ECMP). FRR on each gateway announces the addresses
# that its host has: see frr/gateway.conf and frr/router.conf. The nodes get their names as in cluster.yaml.
cluster:
  join: ["10.1.0.1:7946", "10.2.0.2:7946", "10.3.0.3:7946"]
  voters: [g1, g2, g3]
  secret_file: /etc/sttcp/cluster.key
virtual_ips:
  - name: front
    addresses: [{address: 10.6.0.100, interface: eth0}]  # every gateway has this address, which is in no local subnet
    spread: true   # see CLUSTER.md
    # A shard is a source address with the connections that use it. One gateway at a time serves each shard.
    source_addresses: [10.6.1.0/29, 10.6.1.8/30]  # 12 shards divide evenly among 2, 3 and 4 gateways
    prefer: [g1, g2, g3]                          # the gateways among which the shards are divided
    route_timeout: 5s                             # how long clients pause if a gateway returns, but its FRR does not
    services:
      - name: web
        ports: [80]
        protocol: http
        legs: 1                 # one server executes each request
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
