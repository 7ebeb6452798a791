# The exchange of fix.cc, with a session for each user.
cp "$TESTDATA/fix.conf" .
for user in alice bob charlotte; do
	printf '%s\n' '[SESSION]' ConnectionType=acceptor SocketAcceptPort=9876 SenderCompID=EXCHANGE TargetCompID=$user
done >>fix.conf
# The second server is slower. Otherwise all fills of a short trial can have equal times, and then get no mask.
case $(hostname -I) in *.12\ *) delay=3 ;; *) delay=0 ;; esac
exec ../fix exchange fix.conf $delay
