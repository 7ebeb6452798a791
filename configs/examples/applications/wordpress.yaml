# WordPress on two servers that share a database. One server executes each request.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: blog
        ports: [80]
        protocol: http          # the gateway never repeats a write, and the other server repeats a read
        legs: 1                 # one server executes each request
        health:
          http: {path: /readme.html} # the usual check would run WordPress every two seconds
          timeout: 5s           # the check waits for a free process, as any request does
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
