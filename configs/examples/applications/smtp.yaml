# Both servers queue each mail, so each needs its own copy of the mailboxes. Relays, and servers that share their mailboxes,
# would deliver each mail twice: give them legs: 1, and remove stateful. A cluster of gateways needs a witness for this service.
# A client that uses STARTTLS makes the backup stale. So switch STARTTLS off on the servers, or use smtp-starttls.yaml.
#
# WARNING: the servers see every sender at the virtual IP. A server that relays mail for its own subnet thus becomes an
# open relay for the whole Internet. Use one of these cures:
# - Take the virtual IP out of the networks that the servers trust. In Postfix's main.cf:
#     mynetworks = !10.9.0.100 10.9.0.0/24 127.0.0.0/8
# - Tell the servers the real sender: add `proxy_protocol: v1` to this service, and to Postfix's main.cf:
#     smtpd_upstream_proxy_protocol = haproxy
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mail
        ports: [25]
        protocol: smtp          # ignores differences in host names and queue ids; a restarted server rejoins between two mails
        legs: 2                 # both servers execute every request, including writes
        stateful: true          # a server that has missed a mail gets no client until you have copied the mailboxes
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
