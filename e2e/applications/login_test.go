package applications

import (
	"os"
	"strings"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

var loginRows = []row{
	{
		name: "Telnet", server: "telnetd", client: "telnet",
		use:  "A user works in a shell, whose directory and variable exist only in the session.",
		note: "both servers execute every command",
		limits: "The login prompt and the shell prompt contain the host name, so both servers need the same host name. " +
			"Both servers execute every command. After a command whose output differs between the servers, such as " +
			"`hostname`, the session loses its backup, and ends with its server.",
		config: "applications/telnet.yaml",
		killed: survives, serviced: delaysDrain, gatewayLost: survives,
		script: "shell.py",
		start:  func(t *trial, h *lab.Host) { t.started(rig.StartTelnetd(t.Ctx, h)) },
	},
	{
		name: "SSH", server: "OpenSSH", client: "ssh",
		use: "A user logs in with a key, and works in a shell with a terminal. The gateway has the host key, and both servers " +
			"have the lines that `sttcp sshd-config` prints.",
		note: "the gateway needs the host key; both servers execute every command",
		limits: "The limits of [SSH termination](SSH.md) apply. Administrators should use the servers' own " +
			"addresses.",
		config: "applications/ssh.yaml",
		killed: survives, serviced: delaysDrain, gatewayLost: reconnect,
		script: "shell.py", inMakeTest: true,
		prepare: createSSHKeys, start: startSSHD,
	},
	{
		name: "SFTP", server: "OpenSSH", client: "sftp",
		use:  "The client changes its directory and downloads files. The server or the gateway is lost between two files.",
		note: "the gateway needs the host key",
		limits: "The limits of [SSH](#ssh) apply. A server that has missed an upload stays out of service until you have " +
			"copied the files.",
		config: "applications/ssh.yaml",
		killed: survives, serviced: delaysDrain, gatewayLost: reconnect,
		script: "sftp.py",
		prepare: func(t *trial) {
			createSSHKeys(t)
			writeFiles(t)
		},
		start: startSSHD,
	},
}

// createSSHKeys creates the keys that the gateway's file names, and the file with the client's arguments.
func createSSHKeys(t *trial) {
	keys, err := rig.NewSSHKeys(t.Lab.Dir)
	t.Must(err)
	t.Must(os.Link(keys.Host.File, t.Lab.Dir+"/ssh_host_ed25519_key"))
	t.Must(os.Link(keys.Login.File, t.Lab.Dir+"/login_key"))
	t.write(t.Lab.Dir+"/ssh-options", strings.Join(keys.ClientOptions(), "\n"))
	t.sshKeys = keys
}

func startSSHD(t *trial, h *lab.Host) { t.started(rig.StartSSHD(t.Ctx, h, t.sshKeys, "")) }
