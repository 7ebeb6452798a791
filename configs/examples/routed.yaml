# Two gateways in different networks. FRR on each of them announces the virtual IP while the host has it: see
# frr/gateway.conf and frr/router.conf. The nodes get their names as in cluster.yaml.
cluster:
  join: ["10.1.0.1:7946", "10.2.0.2:7946"]
  voters: [g1, g2]
  secret_file: /etc/sttcp/cluster.key
virtual_ips:
  - name: front
    # This address is in none of the local subnets. Clients and servers reach it by the announced route.
    addresses: [{address: 10.6.0.100, interface: eth0}]
    source_addresses: [10.6.1.0/30]  # only needed for more than 30,720 connections; FRR announces these addresses too
    prefer: [g1, g2]
    services:
      - name: web
        ports: [80]
        legs: 2                 # both servers execute every request, including writes
        stateful: false         # the servers keep no data that clients change
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
