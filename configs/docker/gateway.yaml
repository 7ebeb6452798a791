# Configuration of both gateways in docker-compose.yml, which gives each its name by STTCP_NODE_NAME.
# The host's bpffs is mounted at /bpf in the containers, because AppArmor's default profile forbids
# them to write below /sys.
node: {bpf_dir: /bpf/sttcp}
admin: {metrics: "0.0.0.0:9780"}   # Docker cannot publish a port on the loopback address of a container
cluster:
  join: ["10.9.0.1:7946", "10.9.0.2:7946"]
  voters: [g1, g2]
  secret_file: /secret/cluster.key
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: web
        ports: [80]
        legs: 2                        # both servers execute every request, including writes
        stateful: false                # a server that was away has missed only reads
        servers: &both
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
      - name: shop
        ports: [8080]
        protocol: http                 # a server that returns joins the open connections
        legs: 2                        # both servers execute every write; these have only static files
        stateful: false
        servers: *both
