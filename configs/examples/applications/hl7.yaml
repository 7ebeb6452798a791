# Two receivers of HL7 messages over MLLP. Both get every message.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: hl7
        ports: [2575]
        protocol: hl7           # ignores differences in an ACK's time and id; a restarted receiver rejoins open connections
        legs: 2                 # both servers execute every request, including writes
        lag:
          hold: 10s             # for this long, the sender gets an acknowledgement only when both receivers have given it
          limit: 10s            # the connection continues without a receiver that is slower
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
