# The writable Redis, found among servers with host names. This is a translation of
# https://github.com/HariSekhon/HAProxy-configs/blob/master/redis-master.cfg with the defaults in its 10-global.cfg.
#
# HAProxy settings that have no equivalent here:
# balance first (only the writable server passes its check, so the choice does not matter).
node:
  name: g1
virtual_ips:
  - name: data
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: redis
        ports: [6379]
        protocol: redis                     # new clients wait while Sentinel promotes a replica
        legs: 1
        allow: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]
        maxconn: 2000
        idle_timeout: 1h                    # timeout tunnel
        health:                             # the steps of tcp-check become one request and one expression
          send: "PING\r\nINFO replication\r\nQUIT\r\n"
          expect: '(?s)^\+PONG.*role:master.*\+OK'
          interval: 2s
          timeout: 1s
          fall: 3
        servers:                            # a name without an address is a server that is down, as with init-addr none
          - {name: first, address: redis-master}
          - {name: second, address: redis, backup: true}
          - {name: third, address: docker, backup: true}
          - {name: fourth, address: 192.168.99.100, backup: true}
