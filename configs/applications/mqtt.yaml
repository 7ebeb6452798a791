# Two MQTT brokers that both get every message. They are not bridged.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mqtt
        ports: [1883]
        protocol: tcp
        stateful: true          # a publisher and its subscribers need the same broker
        serialize: true         # clients may share data; one slow request delays all clients
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
