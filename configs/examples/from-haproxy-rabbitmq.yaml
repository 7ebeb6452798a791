# One node of RabbitMQ gets all clients, and two others stand by. This is a translation of the configuration in
# 10_Haproxy.md of https://github.com/andre1810/rabbitmq_schulung.
#
# HAProxy settings that have no equivalent here:
# downinter (one interval serves for both states), and option forwardfor, which has no effect on TCP.
node:
  name: g1
virtual_ips:
  - name: broker
    addresses: [{address: 192.168.33.100/24, interface: eth0}]
    services:
      - name: amqp
        ports: [5672]
        legs: 1                             # two nodes would each publish every message
        balance: roundrobin
        keepalive: 2h                       # option tcpka, with the time of Linux
        health: {interval: 5s, timeout: 5s, fall: 3}
        servers:
          - {name: rabbit01, address: 192.168.33.101}
          - {name: rabbit02, address: 192.168.33.102, backup: true}
          - {name: rabbit03, address: 192.168.33.103, backup: true}
