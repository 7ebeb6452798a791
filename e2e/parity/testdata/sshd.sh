# Both servers have the same host key. root can log in with the key $D/key.
if [ ! -e "$D/key" ]; then
	ssh-keygen -qt ed25519 -N '' -f "$D/hostkey"
	ssh-keygen -qt ed25519 -N '' -f "$D/key"
	echo "server $(cut -d' ' -f1,2 "$D/hostkey.pub")" >"$D/known"
fi
mount -t tmpfs tmpfs /root # without the shell's start-up files
mount -t tmpfs tmpfs /run
mkdir /run/sshd
exec env --default-signal "$(command -v sshd)" -De -f /dev/null -h "$D/hostkey" -o AuthorizedKeysFile="$D/key.pub" \
	-o StrictModes=no -o PermitRootLogin=yes -o PidFile=none -o MaxStartups=200 -o LogLevel=ERROR
