# xinetd starts telnetd, which runs cat instead of login. Each server has its own pseudo terminals.
mount -t devpts -o newinstance,ptmxmode=666 devpts /dev/pts
mount --bind /dev/pts/ptmx /dev/ptmx
cat >"$D/$H.xinetd" <<-X
	service telnet
	{
		type = UNLISTED
		port = 23
		socket_type = stream
		wait = no
		user = root
		server = $(command -v telnetd)
		server_args = -E /bin/cat
		cps = 1000 1
		instances = UNLIMITED
	}
X
exec xinetd -dontfork -f "$D/$H.xinetd"
