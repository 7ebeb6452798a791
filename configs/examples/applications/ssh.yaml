# Two SSH servers with the same accounts, programs and host key. Both execute every command: docs/SSH.md.
# `sttcp sshd-config login` prints the lines for their sshd_config.
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: login
        ports: [22]
        legs: 2         # for servers with separate files; use 1 for shared files (NFS), and for git and rsync
        stateful: false # only uploads are tracked; true if commands change files too
        ssh:
          host_keys: [/etc/sttcp/ssh_host_ed25519_key] # copies of all the servers' keys, so that clients see no change
          login_key: /etc/sttcp/login_key              # ssh-keygen -t ed25519 -N '' -f /etc/sttcp/login_key
        servers:
          - {name: s1, address: 10.9.0.11}
          - {name: s2, address: 10.9.0.12}
