# nginx and HAProxy that require a PROXY header, and answer with the addresses in it.
mkdir -p "$D/$H.proxy"
cat >"$D/$H.proxy/nginx" <<'C'
daemon off;
pid nginx.pid;
events {}
http {
	access_log off;
	server {
		listen 8001 proxy_protocol;
		listen 8002 proxy_protocol;
		return 200 "$proxy_protocol_addr:$proxy_protocol_port $proxy_protocol_server_addr:$proxy_protocol_server_port";
	}
}
C
cat >"$D/$H.proxy/haproxy" <<'C'
defaults
	mode http
	timeout client 1m
frontend web
	bind :8003 accept-proxy
	bind :8004 accept-proxy
	http-request return status 200 content-type text/plain lf-string "%[src]:%[src_port] %[dst]:%[dst_port]"
C
haproxy -db -f "$D/$H.proxy/haproxy" &
exec nginx -e stderr -p "$D/$H.proxy" -c nginx
