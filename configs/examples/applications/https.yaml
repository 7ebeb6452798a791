# Two web servers with the same files. The gateway terminates TLS, and the servers get plain HTTP at port 80: docs/TLS.md.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: web
        ports: [443]
        protocol: http          # if a server fails during a read, the other server repeats the request and continues the response
        legs: 1                 # one server executes each request
        tls:
          cert: /etc/sttcp/www.pem # the certificate, and then its chain
          key: /etc/sttcp/www.key
        servers:
          - {name: s1, address: 10.9.0.11, port: 80}
          - {name: s2, address: 10.9.0.12, port: 80}
