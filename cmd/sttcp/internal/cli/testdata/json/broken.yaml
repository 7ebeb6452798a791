services:
  - {name: web, ports: [many], legs: 1, servers: [{name: s1, address: 10.9.0.11}]}
