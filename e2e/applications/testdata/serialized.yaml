# For TestSerializedCounts. Real MQTT clients need one leg: see configs/examples/applications/mqtt.yaml.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mqtt
        ports: [1883]
        protocol: tcp
        legs: 2                 # both servers execute every request, including writes
        stateful: true          # a publisher and its subscribers need the same broker
        serialize: true         # both servers get all clients' requests in the same order; a slow request delays everyone
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
