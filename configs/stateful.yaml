# Two Redis servers that both execute every command. A server that has missed a write is stale and
# gets no packets until an operator has copied the data from the other one: sttcp service freeze,
# copy, sttcp server ready --copied.
node:
  name: g1
virtual_ips:
  - name: data
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: redis
        ports: [6379]
        legs: 2                 # both servers execute every request, including writes
        servers:                # exactly two, because each one needs all the data
          - {name: r1, address: 10.9.0.11}
          - {name: r2, address: 10.9.0.12}
        stateful: true
        rejoin: manual
        health: {send: "INFO server\r\n", expect: 'run_id:(\w+)'} # if the captured run_id changes, Redis was restarted
drain: 10s
