# HTTPS and SSH whose connections survive their server. The gateway terminates the encryption, so these connections end
# with the gateway's machine. Read docs/TLS.md first.
node:
  name: g1
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      # The servers get plaintext at port 80.
      - name: web
        ports: [443]
        protocol: http                     # the gateway never repeats a write, and a read survives its server
        legs: 1                            # one server executes each request
        tls:
          cert: /etc/sttcp/www.pem
          key: /etc/sttcp/www.key
          sni: [{cert: /etc/sttcp/shop.pem, key: /etc/sttcp/shop.key}]
        servers:
          - {name: s1, address: 10.9.0.11, port: 80}
          - {name: s2, address: 10.9.0.12, port: 80}

      # Clients need a certificate, and the gateway encrypts again for each server.
      - name: api
        ports: [8443]
        legs: 2                            # both servers execute every request, including writes
        stateful: false                    # the servers keep no data that clients change
        tls:
          cert: /etc/sttcp/www.pem
          key: /etc/sttcp/www.key
          clients: {ca: /etc/sttcp/clients.pem}
          servers: {ca: /etc/sttcp/servers.pem, name: api.example.org}
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}

      # Both servers execute every command. `sttcp sshd-config files` prints the lines for their sshd_config.
      - name: files
        ports: [22]
        legs: 2                            # for servers with separate files; use 1 for shared files (NFS), and for git and rsync
        stateful: false                    # only uploads are tracked; true if commands change files too
        ssh:
          host_keys: [/etc/sttcp/ssh_host_ed25519_key]   # copies of all the servers' keys, so that clients see no change
          login_key: /etc/sttcp/login_key                # ssh-keygen -t ed25519 -N '' -f /etc/sttcp/login_key
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
