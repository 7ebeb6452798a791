# Two gateways in front of two unmodified servers, and two clients. `client` repeatedly downloads a file and checks every
# byte. `visitor` keeps one connection open, sends a request each second, and prints its own port.
#
#   docker compose up --build -d
#   docker compose logs -f client visitor &
#
# Open the status page of g1, http://127.0.0.1:9781, or that of g2 at port 9782. Then do a rolling restart.
# The visitor's port stays the same, so its connection outlives both servers:
#
#   for server in s1 s2; do
#     docker compose exec g1 /sttcp server drain $server --timeout 1m
#     docker compose restart $server
#     docker compose exec g1 /sttcp server ready $server
#   done
#
# Or kill a server or a gateway during a download:
#
#   docker compose kill s1        # a server;                             later: docker compose start s1
#   docker compose kill g1        # a gateway: g2 continues everything;  later: docker compose start g1
#   docker compose exec g2 /sttcp switchover front --to g1
#
# This needs Linux 6.1 and a bpffs on the host (systemd mounts one).
# `make demo-docker` does all this by itself; `make demo` shows more, without Docker.
# The image is that of `make image`. For real use, see "Run in a container" in docs/HOST.md.

x-gateway: &gateway
  image: sttcp
  cap_drop: [ALL]
  # Services with FTP, tls, ssh or accept_proxy also need SETUID, SETGID and KILL, for the worker.
  cap_add: [NET_ADMIN, NET_RAW, SYS_ADMIN]  # since Docker 23, BPF and PERFMON can replace SYS_ADMIN
  sysctls:                          # the gateway cannot set them: /proc/sys is read-only in a container
    net.ipv4.conf.default.forwarding: 1
    net.ipv6.conf.default.forwarding: 1
    net.ipv6.conf.default.addr_gen_mode: 1
  restart: always

services:
  secret:                           # makes the cluster's secret at the first start, and exits
    image: nginx:stable
    command: [sh, -c, "umask 077; test -s /secret/cluster.key || head -c 32 /dev/urandom | base64 > /secret/cluster.key"]
    volumes: ["secret:/secret"]
    network_mode: none

  g1:
    <<: *gateway
    build: {context: ., dockerfile: configs/docker/Dockerfile}
    depends_on: {secret: {condition: service_completed_successfully}}
    environment: {STTCP_NODE_NAME: g1}
    ports: ["127.0.0.1:9781:9780"]  # the status page and the metrics, only for this host
    volumes:
      - ./configs/docker/gateway.yaml:/etc/sttcp/sttcp.yaml:ro
      - secret:/secret:ro
      - /sys/fs/bpf/sttcp-g1:/bpf   # directory where the data plane's maps are pinned
      - run1:/run/sttcp             # a volume, because a tmpfs is emptied when the container stops
    mac_address: "02:42:0a:09:00:01"  # stays the same after a restart, so that ARP entries remain valid
    networks: {lan: {ipv4_address: 10.9.0.1}}
  g2:
    <<: *gateway
    depends_on: [g1]                # g1 builds the image
    environment: {STTCP_NODE_NAME: g2}
    ports: ["127.0.0.1:9782:9780"]
    volumes:
      - ./configs/docker/gateway.yaml:/etc/sttcp/sttcp.yaml:ro
      - secret:/secret:ro
      - /sys/fs/bpf/sttcp-g2:/bpf
      - run2:/run/sttcp
    mac_address: "02:42:0a:09:00:02"
    networks: {lan: {ipv4_address: 10.9.0.2}}

  s1: &server
    image: nginx:stable
    # Both servers have the same file with the same date, and send 4 MB/s on each connection.
    command:
      - sh
      - -c
      - |
        seq 1 4000000 > /usr/share/nginx/html/big
        touch -d 2000-01-01 /usr/share/nginx/html/big
        cat > /etc/nginx/conf.d/default.conf <<END
        server { listen 80; root /usr/share/nginx/html; limit_rate 4m; }
        server { listen 8080; keepalive_requests 1000000; keepalive_time 30d; return 200 hello; }
        END
        exec nginx -g 'daemon off;'
    networks: {lan: {ipv4_address: 10.9.0.11}}
  s2:
    <<: *server
    networks: {lan: {ipv4_address: 10.9.0.12}}

  client:
    image: curlimages/curl
    depends_on: [g1, s1, s2]
    command:
      - sh
      - -c
      - |
        want=$$(seq 1 4000000 | sha256sum)
        until curl -sI -m 1 -o /dev/null http://10.9.0.100/big; do sleep 1; done
        while sleep 1; do
          got=$$(curl -sS http://10.9.0.100/big | sha256sum)
          [ "$$got" = "$$want" ] && echo "whole: $$got" || echo "BROKEN: $$got"
        done
    networks: {lan: {ipv4_address: 10.9.0.10}}

  visitor:
    image: curlimages/curl
    depends_on: [g1, s1, s2]
    # If the connection ended, curl would fail, or open another one with another port.
    command:
      - sh
      - -c
      - |
        until curl -s -m 1 -o /dev/null http://10.9.0.100:8080/; do sleep 1; done
        exec curl -sS --rate 1/s -o /dev/null -w '%{stderr}status %{http_code} at port %{local_port}\n' \
          'http://10.9.0.100:8080/[1-1000000]'
    networks: {lan: {ipv4_address: 10.9.0.9}}

volumes: {secret: {}, run1: {}, run2: {}}

networks:
  lan:
    ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.254}]}
