# Two receivers of HL7 messages over MLLP. Both get every message. A cluster of gateways needs a witness for this service.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: hl7
        ports: [2575]
        protocol: hl7           # ignores differences in an ACK's time and id; a restarted receiver rejoins open connections
        legs: 2                 # both servers execute every request, including writes
        stateful: true          # a receiver that has missed a message gets no client until you have copied its data
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
