# Two IMAP servers, each with its own copy of the mailboxes. A cluster of gateways needs a witness for this service.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mailboxes
        ports: [143]
        protocol: imap          # ignores differences in Dovecot's timings, and replays LOGIN and SELECT at a server that returns
        legs: 2                 # both servers execute every request, including writes
        stateful: true          # a server that has missed a command gets no client until you have copied the mailboxes
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
