# dictd with the dictionaries that are installed.
printf '%s\n' 'access {allow *}' 'include /var/lib/dictd/db.list' >/etc/dictd/dictd.conf
echo "hosts: files" >/etc/nsswitch.conf # the lab has no name server
exec dictd --debug nodetach --listen-to 0.0.0.0 --pid-file /run/dictd.pid
