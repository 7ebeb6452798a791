# Two MQTT brokers. The second broker gets clients only while the first broker is down.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: mqtt
        ports: [1883]
        protocol: tcp
        legs: 1                 # brokers act by their own timers, so two brokers do not stay equal
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12, backup: true} # a publisher and its subscribers need the same broker
