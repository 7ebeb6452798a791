# Two MariaDB servers that both execute every statement. The accounts need a login without a challenge: docs/APPLICATIONS.md.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mariadb
        ports: [3306]
        protocol: tcp
        legs: 2                 # both servers execute every request, including writes
        stateful: true
        compare:
          mask:                 # may differ between the servers: the connection's id and both parts of the salt in the greeting
            - '(?s)-MariaDB[^\x00]*\x00(?P<masked>.{1,4}?[!-~]{8})\x00.{1,18}?(?P<masked>[!-~]{12})\x00mysql_native_password\x00'
        health: {expect: MariaDB, interval: 500ms}
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
