# Two gateways. If one fails or restarts, the other one continues its connections. All nodes have this
# same file. Each gets its name from a line such as STTCP_NODE_NAME=g1 in /etc/sttcp/sttcp.env, or from
# the environment, or from --node-name g1. Services with `stateful: true` also need a witness: add w1 to
# voters and join, and give its machine STTCP_NODE_NAME=w1 and STTCP_NODE_ROLE=witness.
cluster:
  join: ["10.9.0.1:7946", "10.9.0.2:7946"]
  voters: [g1, g2]
  # The same on all nodes: (umask 077; head -c 32 /dev/urandom | base64 >/etc/sttcp/cluster.key)
  secret_file: /etc/sttcp/cluster.key
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    prefer: [g1, g2]
    services:
      - name: web
        ports: [80]
        legs: 2                 # both servers execute every request, including writes
        stateful: false         # the servers keep no data that clients change
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
