# Exim as a relay. It passes each mail on to port 2525 of the client's host.
. "$TESTDATA/unpacked.sh"
use_unpacked exim

id Debian-exim >/dev/null 2>&1 || useradd --system --user-group Debian-exim
install -d -o Debian-exim /var/spool/exim4 /var/log/exim4
mkdir -p /etc/exim4
cat >/etc/exim4/exim4.conf <<'END'
keep_environment =
acl_smtp_rcpt = accept domains = example.net
begin routers
smarthost:
  driver = manualroute
  route_list = * 10.8.0.10::2525
  transport = remote_smtp
begin transports
remote_smtp:
  driver = smtp
END
exec exim4 -bdf
