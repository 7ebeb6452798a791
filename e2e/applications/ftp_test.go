package applications

import (
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

var ftpRows = []row{
	{
		name: "FTP", server: "vsftpd", client: "Python's ftplib",
		use: "The client logs in, changes its directory, and downloads files in passive mode. The server or the gateway is lost " +
			"in the middle of a file.",
		limits: "A session ends with its gateway. A server that has missed a write stays out of service until it has a copy of " +
			"the files. [FTP.md](FTP.md) has the details, and describes FTPS.",
		config: "applications/ftp.yaml",
		killed: survives, serviced: survives, gatewayLost: reconnect,
		script: "ftp.py", inMakeTest: true,
		prepare: writeFiles,
		start:   func(t *trial, h *lab.Host) { t.started(rig.StartVsftpd(t.Ctx, h, t.Lab.Dir)) },
	},
	{
		name: "FTP in active mode", server: "ProFTPD", client: "Python's ftplib",
		use: "The client uploads two files in active mode. It cancels and resumes the larger upload, checks both servers' disks, " +
			"and then downloads as for FTP. The servers have the settings of Debian's package.",
		limits:   "As for FTP. Without the setting above, ProFTPD refuses to resume an upload, with or without the gateway.",
		config:   "applications/ftp.yaml",
		settings: "AllowStoreRestart on", settingsIn: "`proftpd.conf`",
		killed: survives, serviced: survives, gatewayLost: reconnect,
		script: "ftp.py upload active", inMakeTest: true,
		prepare: writeFiles,
		start: startFTPServer("proftpd", `useradd --system proftpd || true
cp /usr/share/proftpd/templates/*.conf /etc/proftpd
echo "$SETTINGS" >>/etc/proftpd/proftpd.conf
exec proftpd --nodaemon`),
	},
	{
		name: "FTP with resumed uploads", server: "Pure-FTPd", client: "Python's ftplib",
		use:    "The client does the same as with ProFTPD, in passive mode. The servers have the settings of Debian's package.",
		limits: "As for FTP. Pure-FTPd accepts 50 sessions by default, and a client that writes needs a session at each server.",
		config: "applications/ftp.yaml",
		killed: survives, serviced: survives, gatewayLost: reconnect,
		script: "ftp.py upload", inMakeTest: true,
		prepare: writeFiles,
		start:   startFTPServer("pure-ftpd", "mkdir /run/pure-ftpd\nexec pure-ftpd-wrapper"),
	},
}

// startFTPServer returns a row's start for an unpacked server. The user alice has her files in the server's directory.
func startFTPServer(name, script string) func(*trial, *lab.Host) {
	const account = `
useradd --home-dir /run/alice --shell /bin/sh --uid 4242 alice
echo alice:sesame | chpasswd
install -d -o alice home home/files /run/alice
mount --bind home /run/alice
`
	return func(t *trial, h *lab.Host) {
		t.startScript(h, 21, `. "$TESTDATA/unpacked.sh"; use_unpacked `+name+account+script)
	}
}
