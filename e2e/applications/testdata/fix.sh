# The exchange of fix.cc, with a session for each user.
cp "$TESTDATA/fix.conf" .
for user in alice bob charlotte; do
	printf '%s\n' '[SESSION]' ConnectionType=acceptor SocketAcceptPort=9876 SenderCompID=EXCHANGE TargetCompID=$user
done >>fix.conf
exec ../fix exchange fix.conf
