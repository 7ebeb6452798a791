# CUPS shares a printer that is stopped.
sed -i 's/^Listen localhost:631/Port 631/; /^<Location \/>/a Allow all' /etc/cups/cupsd.conf
cat >/etc/cups/printers.conf <<END
<Printer office>
DeviceURI file:///dev/null
State Stopped
Accepting Yes
Shared Yes
</Printer>
END
mkdir /run/cups
exec cupsd -f
