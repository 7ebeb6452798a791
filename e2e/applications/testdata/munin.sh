# A Munin node on a machine that has been up for 7 more days (s1), or for 14 (s2).
echo 'allow ^10\..*$' >>/etc/munin/munin-node.conf
# The package has chosen the plugins that suit this host. Each of them delays the start.
rm -f /etc/munin/plugins/*
ln -s /usr/share/munin/plugins/uptime /etc/munin/plugins
mkdir /run/munin
exec unshare --time --boottime $((${0#s} * 7 * 86400)) --fork munin-node --foreground
