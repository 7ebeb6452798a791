# Two FTP servers with the same files. Accept the thousand ports from 30000 on in the firewall: they are for data connections.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: files
        ports: [21]
        protocol: ftp           # follows passive mode, and replays the login and the directory at a server that returns
        legs: 2                 # both servers execute every request, including writes
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
