# The smallest useful configuration. Clients connect to port 80 at any address of the gateway's host. Both servers serve every
# connection, and clients do not notice when a server fails, provided that both send the same responses.
# For a web application with a shared database, write `legs: 1` and `protocol: http`, or each order is stored twice.
# Everything else has a default; docs/CONFIGURATION.md describes every key.
services:
  - name: web
    ports: [80]
    legs: 2                 # both servers execute every request, including writes
    stateful: false         # the servers keep no data that clients change
    servers:
      - {name: s1, address: 10.9.0.11}
      - {name: s2, address: 10.9.0.12}
