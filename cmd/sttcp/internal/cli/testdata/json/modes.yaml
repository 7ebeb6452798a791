node: {name: g1}
x-servers: &servers [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - {name: plain, ports: [7000], legs: 1, servers: *servers}
      - {name: web, ports: [80], protocol: http, servers: *servers}
      - {name: secret, ports: [443], legs: 2, stateful: false, servers: *servers}
      - {name: data, ports: [7001], legs: 2, stateful: true, servers: *servers}
  - name: spare
    addresses: [{address: 10.9.0.101/24, interface: eth0}]
