# Three web servers with the same files. Each connection uses two of them. A server that was down is
# used again as soon as it is healthy.
node:
  name: g1
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: web
        ports: [80, 8000-8010]
        legs: 2                 # both servers execute every request, including writes
        servers:
          - {name: w1, address: 10.9.0.11}
          - {name: w2, address: 10.9.0.12}
          - {name: w3, address: 10.9.0.13}
        stateful: false
        rejoin: auto
        compare:
          mask: ['(?m)^Date: [^\r\n]*']    # the servers' clocks may differ
        health:
          http: {method: GET, path: /healthz, status: 200}
