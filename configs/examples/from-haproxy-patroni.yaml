# PostgreSQL under Patroni: one port leads to the leader, the other one to the replicas. This is a translation of
# https://github.com/patroni/patroni/blob/master/extras/confd/templates/haproxy.tmpl for three members.
#
# HAProxy settings that have no equivalent here:
# retries and timeout connect (the client's TCP repeats its SYN), and the global maxconn, which
# becomes one limit for each service. The statistics are `sttcp status` and the metrics.
node:
  name: g1
virtual_ips:
  - name: data
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: leader
        ports: [5000]
        protocol: postgres                  # new clients wait while Patroni promotes a replica
        legs: 1                             # Patroni copies the data, so only one server may get a request
        maxconn: 100
        idle_timeout: 30m                   # timeout client, timeout server
        on_marked_down: shutdown_sessions
        health: {port: 8008, http: {path: /master, status: 200}, interval: 3s, timeout: 3s, fall: 3, rise: 2}
        servers: &members
          - {name: pg1, address: 10.9.0.11, port: 5432, maxconn: 100}
          - {name: pg2, address: 10.9.0.12, port: 5432, maxconn: 100}
          - {name: pg3, address: 10.9.0.13, port: 5432, maxconn: 100}
      - name: replicas
        ports: [5001]
        legs: 1
        maxconn: 100
        idle_timeout: 30m
        on_marked_down: shutdown_sessions
        health: {port: 8008, http: {path: /replica, status: 200}, interval: 3s, timeout: 3s, fall: 3, rise: 2}
        servers: *members
