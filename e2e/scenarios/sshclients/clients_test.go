package sshclients

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// sshWorld has servers that accept RSA with SHA-1, as OpenSSH before 8.8 does, and a gateway that terminates SSH for them.
type sshWorld struct {
	*world.World
	keys    *rig.SSHKeys
	hostKey string // the file of an ECDSA key, because JSch 0.1 lacks Ed25519
	rsaKey  string // the file of a user's key; with the suffixes .ppk and .dropbear in the formats of these clients
}

func newSSHWorld(t *testing.T, legs int, hasLegacyAlgorithms bool) *sshWorld {
	t.Parallel()
	dir := t.TempDir()
	w := &sshWorld{World: world.New(t, lab.Options{}), hostKey: filepath.Join(dir, "ecdsa"), rsaKey: filepath.Join(dir, "rsa")}
	var err error
	w.keys, err = rig.NewSSHKeys(dir)
	w.Must(err)
	const makeKeys = `ssh-keygen -qN '' -t ecdsa -f "$0"; ssh-keygen -qN '' -t rsa -b 2048 -m PEM -f "$1"
puttygen "$1" -o "$1.ppk"; dropbearconvert openssh dropbear "$1" "$1.dropbear"; cat "$1.pub" "$2.pub" >"$1.authorized"`
	_, err = w.Lab.Host(world.ClientHost).Run(w.Ctx, "sh", "-ec", makeKeys, w.hostKey, w.rsaKey, w.keys.User.File)
	w.Must(err)
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartSSHD(ctx, h, w.keys, "PubkeyAcceptedAlgorithms +ssh-rsa\nHostKey "+w.hostKey)
	})
	authorized, err := os.ReadFile(w.rsaKey + ".authorized")
	w.Must(err)
	for _, server := range []string{"s1", "s2"} {
		w.Must(os.WriteFile(filepath.Join(rig.SSHHome(w.Lab.Host(server)), ".ssh", "authorized_keys"), authorized, 0o644))
	}
	keys := fmt.Sprintf("legs: %d\nssh: {host_keys: [%s, %s], login_key: %s, legacy_algorithms: %v}",
		legs, w.keys.Host.File, w.hostKey, w.keys.Login.File, hasLegacyAlgorithms)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "ssh", Ports: "22", Extra: keys}}})
	return w
}

// A client returns the command line that logs in at a host. The remote command is appended. key is the file of an RSA key,
// or "" for a login by password.
type client func(w *sshWorld, host, key string) []string

// library returns a client for one of the programs in testdata.
func library(program ...string) client {
	return func(_ *sshWorld, host, key string) []string {
		return append(slices.Clone(program), host, rig.SSHUser, cmp.Or(key, rig.SSHPassword))
	}
}

// clients has the table of docs/SSH.md.
var clients = map[string]client{
	"PuTTY": func(w *sshWorld, host, key string) []string {
		login := []string{"-pw", rig.SSHPassword}
		if key != "" {
			login = []string{"-i", key + ".ppk"}
		}
		return slices.Concat([]string{"plink", "-batch", "-hostkey", ssh.FingerprintSHA256(w.keys.Host.PublicKey())}, login,
			[]string{rig.SSHUser + "@" + host})
	},
	"Dropbear": func(_ *sshWorld, host, key string) []string {
		if key != "" {
			return []string{"dbclient", "-yy", "-i", key + ".dropbear", rig.SSHUser + "@" + host}
		}
		return []string{"env", "DROPBEAR_PASSWORD=" + rig.SSHPassword, "dbclient", "-yy", rig.SSHUser + "@" + host}
	},
	"paramiko": library("/usr/bin/python3", "testdata/paramiko_client.py"),
	"libssh2":  library("perl", "testdata/libssh2_client.pl"),
	"JSch":     library("java", "-XX:TieredStopAtLevel=1", "-cp", "/usr/share/java/jsch.jar", "testdata/JSchClient.java"),
}

// run runs a program on the client's host, and returns an error unless it prints some output and exits with some status.
func (w *sshWorld) run(commandLine []string, wantOutput string, wantStatus int) error {
	var output, messages strings.Builder
	ctx, cancel := context.WithTimeout(w.Ctx, time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, commandLine[0], commandLine[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "HOME="+filepath.Dir(w.rsaKey), "SSH_AUTH_SOCK="), &output, &messages
	if err := w.Lab.Host(world.ClientHost).Do(cmd.Start); err != nil {
		return err
	}
	_ = cmd.Wait() // the status is checked below
	if status := cmd.ProcessState.ExitCode(); status != wantStatus || output.String() != wantOutput {
		return fmt.Errorf("%q has printed %q and %q, with the status %d instead of %d",
			commandLine, world.Abridge(output.String()), &messages, status, wantStatus)
	}
	return nil
}

// TestExitStatusOfSilentJob runs a job that closes its output long before it fails. Many clients close the channel at the EOF.
func TestExitStatusOfSilentJob(t *testing.T) {
	w := newSSHWorld(t, 2, false)
	const job = "exec sh -c 'sleep 0.5; exit 3' >log 2>&1"
	all := slices.Sorted(maps.Keys(clients))
	for _, name := range labtest.Size([]string{"PuTTY", "Dropbear"}, all, all) {
		w.Must(w.run(append(clients[name](w, lab.VIP4.String(), ""), job), "", 3))
	}
}

// TestParamikoGetsEOFBeforeExit runs a job that closes its output, and exits only when the client has reacted to that.
func TestParamikoGetsEOFBeforeExit(t *testing.T) {
	const script = `import paramiko, sys
transport = paramiko.Transport(sys.argv[1])
transport.connect(username=sys.argv[2], password=sys.argv[3])
channel = transport.open_session()
channel.exec_command("echo started; exec >log 2>&1; read status; exit $status")
sys.stdout.buffer.write(channel.makefile().read())
channel.sendall(b"3\n")
sys.exit(channel.recv_exit_status())`
	for legs := 1; legs <= 2; legs++ {
		t.Run(fmt.Sprint("legs ", legs), func(t *testing.T) {
			w := newSSHWorld(t, legs, false)
			w.Must(w.run(library("/usr/bin/python3", "-c", script)(w, lab.VIP4.String(), ""), "started\n", 3))
		})
	}
}

// TestClientMatrix logs in with each client, by password and by an RSA key. A direct connection is the oracle. Without
// ssh.legacy_algorithms, a client with a key may fail if the log names the remedy.
func TestClientMatrix(t *testing.T) {
	if !labtest.Full() {
		t.Skip("the libraries need further packages; set STTCP_FULL=1")
	}
	// The output fits into a pipe. Otherwise Dropbear 2022.83 sometimes hangs at the end, also on a direct connection.
	const command = "head -c 50000 /dev/zero | tr '\\0' x; exit 3"
	output := strings.Repeat("x", 50000)
	for name, commandLine := range clients {
		for _, hasLegacyAlgorithms := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " legacy ", hasLegacyAlgorithms), func(t *testing.T) {
				w := newSSHWorld(t, 2, hasLegacyAlgorithms)
				try := func(host netip.Addr, key string) error {
					return w.run(append(commandLine(w, host.String(), key), command), output, 3)
				}
				w.Must(try(w.Lab.Host("s1").Addr4(), ""), try(w.Lab.Host("s1").Addr4(), w.rsaKey))
				w.Must(try(lab.VIP4, ""))
				err := try(lab.VIP4, w.rsaKey)
				if err == nil || hasLegacyAlgorithms {
					w.Must(err)
					return
				}
				t.Log("needs ssh.legacy_algorithms for an RSA key")
				w.Until("the remedy in the log", func() error { return w.Logged("login_refused", "ssh.legacy_algorithms") })
			})
		}
	}
}

// TestControlMaster runs short commands over one connection, as Ansible does. ssh reports 255 if a channel ends without a status.
func TestControlMaster(t *testing.T) {
	for legs := 1; legs <= 2; legs++ {
		t.Run(fmt.Sprint("legs ", legs), func(t *testing.T) {
			w := newSSHWorld(t, legs, false)
			socket := filepath.Join(w.Lab.Dir, "master")
			options := append(w.keys.ClientOptions(), "-MNS", socket, lab.VIP4.String())
			_, err := w.Lab.Host(world.ClientHost).Start("master", exec.Command("ssh", options...))
			w.Must(err)
			w.Until("the master's socket", func() error { _, err := os.Stat(socket); return err })
			for n := range labtest.Size(50, 500, 3000) {
				w.Must(w.run([]string{"ssh", "-F", "none", "-S", socket, "master", fmt.Sprintf("echo %d; exit %d", n, n%100)},
					fmt.Sprintln(n), n%100))
			}
		})
	}
}
