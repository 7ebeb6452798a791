# spamd with its local tests. It waits for the end of a request without a time limit.
echo "hosts: files" >/etc/nsswitch.conf # the lab has no name server
exec spamd --local --nouser-config --username=nobody --listen=0.0.0.0 --allowed-ips=10.0.0.0/8,127.0.0.1 --max-children=2 --syslog=stderr \
	--timeout-child=0 --timeout-tcp=0
