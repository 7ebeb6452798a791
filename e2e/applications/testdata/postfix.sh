# Postfix with the settings of Debian's package. It accepts mails for example.net, and holds them in its queue.
. "$TESTDATA/unpacked.sh"
use_unpacked postfix

# The package's installation script would do this.
groupadd --system --force postdrop
id postfix >/dev/null 2>&1 || useradd --system --user-group postfix
install -d -o postfix /var/lib/postfix
cat /usr/share/postfix/main.cf.debian /usr/share/postfix/main.cf.tls >/etc/postfix/main.cf
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
cp /usr/share/postfix/dynamicmaps.cf /etc/postfix
install -D own.pem /etc/ssl/certs/ssl-cert-snakeoil.pem
install -D own.key /etc/ssl/private/ssl-cert-snakeoil.key

echo "$SETTINGS" >>/etc/postfix/main.cf
mkdir -p spool
postconf -e "myhostname=$0.example.org" "queue_directory=$PWD/spool" relay_domains=example.net \
	'smtpd_data_restrictions=check_client_access static:HOLD' alias_maps= smtpd_peername_lookup=no
postfix check
exec /usr/lib/postfix/sbin/master -d
