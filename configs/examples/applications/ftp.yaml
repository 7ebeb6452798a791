# Two FTP servers with the same files. The gateway's firewall must accept port 21 and the servers' passive ports (docs/FTP.md).
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: files
        ports: [21]
        protocol: ftp           # passive and active mode; a session survives its server, but ends with its gateway
        legs: 2                 # both servers execute every write; one server executes a read
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
