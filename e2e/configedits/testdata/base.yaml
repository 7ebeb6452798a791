# The file that the rows edit. A single gateway gets it without `cluster`. rows.yaml explains the variables.
# The checks are rare and patient, so that they cost little, and a busy machine changes no decision.
node: {name: $host, run_dir: $own-run, state_dir: $own-state, bpf_dir: $own-bpf, max_connections: 2048}
cluster: {join: ["10.9.0.1:7946", "10.9.0.2:7946"], voters: [g1, g2], secret_file: $files/secret}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: edited
        ports: [7]
        legs: 2
        stateful: false
        health: {interval: 1s, timeout: 2s}
        servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]
      - name: neighbour
        ports: [1001]
        legs: 2
        stateful: false
        health: {interval: 1s, timeout: 2s}
        servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]
  - name: apart
    addresses: [{address: 10.9.0.101/24, interface: eth0}]
    services:
      - name: bystander
        ports: [1002]
        legs: 2
        stateful: false
        health: {interval: 1s, timeout: 2s}
        servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}, {name: drained, address: 10.9.0.13}]
