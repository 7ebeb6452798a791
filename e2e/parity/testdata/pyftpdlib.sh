# The two servers use different ports for data connections.
case $H in s1) ports=9900-9990 ;; *) ports=10000-10090 ;; esac
[ -e "$D/file" ] || seq 500000 >"$D/file"
mkdir -p "$D/$H.ftp/up"
cp "$D/file" "$D/$H.ftp/file"
exec /usr/bin/python3 -m pyftpdlib -w -p 21 -r "$ports" -d "$D/$H.ftp"
