# Services whose open connections can be attached to a server that has restarted: the gateway replays the client's login there.
# So you can restart both servers in turn without closing a connection. See docs/TWO-LEGS.md.
node:
  name: g1
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: files
        ports: [21]
        protocol: ftp                  # the gateway always replays an FTP login, so FTP has no key session
        legs: 2                        # both servers execute every write; one server executes a read
        servers: &both
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}

      - name: shop
        ports: [80]
        protocol: http                 # a connection moves between two requests, or within a GET
        legs: 1                        # one server executes each request
        servers: *both

      - name: prices                   # a protocol of lines, with a greeting and responses of several lines
        ports: [7000]
        protocol: request-reply
        legs: 2                        # both servers execute every request, including writes
        stateful: false                # the servers keep no data that clients change
        servers: *both
        session:
          replay: login
          first: 1                     # the first request is the login
          keep: ['^CURRENCY ']
          framing: lines
          greeting: true
          response_end: '^(OK|ERROR)'

      - name: meters                   # a binary protocol, with two bytes of length before each message
        ports: [7001]
        protocol: tcp
        legs: 2                        # both servers execute every request, including writes
        stateful: false                # the servers keep no data that clients change
        servers: *both
        session: {replay: nothing, framing: length, length: {size: 2}}
