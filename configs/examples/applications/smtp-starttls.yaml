# Both servers queue each mail, so each needs its own copy of the mailboxes. Relays, and servers that share their mailboxes,
# would deliver each mail twice: give them legs: 1, as in docs/TLS.md.
# Clients may use STARTTLS. Read the warning about open relays in smtp.yaml, which applies here too.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mail
        ports: [25]
        protocol: smtp
        legs: 2                 # both servers execute every request, including writes
        stateful: false         # true is not possible with starttls, so a server that was away has missed mail
        tls:
          cert: /etc/sttcp/mail.pem
          key: /etc/sttcp/mail.key
          starttls: true
          servers: {ca: /etc/sttcp/servers.pem}  # the self-signed certificates of both servers, one after the other
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
