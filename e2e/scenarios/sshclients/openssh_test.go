package sshclients

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// regressDir has the scripts of Debian's package openssh-tests.
const regressDir = "/usr/lib/openssh/regress"

// TestOpenSSHScripts runs OpenSSH's own tests through a gateway. testdata/openssh-scripts.txt says which, and why not the others.
func TestOpenSSHScripts(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs the package openssh-tests; set STTCP_FULL=1")
	}
	list, err := os.ReadFile("testdata/openssh-scripts.txt")
	labtest.Must(t, err)
	keys := t.TempDir() // the scripts would make new keys each time
	const makeKeys = `for type in ssh-ed25519 ssh-rsa ecdsa-sha2-nistp256 ecdsa-sha2-nistp384 ecdsa-sha2-nistp521; do
ssh-keygen -qN '' -t $type -f "$0/$type"; done; ssh-keygen -qN '' -t ed25519 -f "$0/gateway-login"`
	labtest.Must(t, exec.Command("sh", "-ec", makeKeys, keys).Run())
	for line := range strings.Lines(string(list)) {
		fields := strings.Fields(line)
		if name, form := fields[0], fields[1]; form == "run" || form == "slow" && labtest.Exhaustive() {
			t.Run(name, func(t *testing.T) { runScript(t, name, keys) })
		}
	}
}

// runScript runs one script. keys is a directory with host keys, which also serve as the user's keys.
func runScript(t *testing.T, name, keys string) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	work := filepath.Join(w.Lab.Dir, "openssh")
	obj := filepath.Join(work, "obj")
	const prepare = `mkdir -p "$0/home" /run/sshd; cp testdata/sshd testdata/serve testdata/sftp-server "$0"; cp -a "$1" "$0/obj"
for helper in netcat mkdtemp modpipe check-perm setuid-allowed; do ln -s "$2/$helper" "$0/obj"; done
sed "s,^root:.*,root:x:0:0::$0/home:/bin/sh," /etc/passwd >"$0/passwd"`
	w.Must(exec.Command("sh", "-ec", prepare, work, keys, regressDir).Run())

	// The scripts' servers come and go, so the health checks ask another port.
	w.Serve(world.TestServer(world.EchoPort))
	service := fmt.Sprintf("legs: 2\nhealth: {port: %d, timeout: 5s}\nlag: {limit: 5s}\n"+
		"ssh: {host_keys: [%s/ssh-ed25519], login_key: %[2]s/gateway-login, legacy_algorithms: true}", world.EchoPort, keys)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "ssh", Ports: "22", Extra: service}}})

	program, err := rig.Program()
	w.Must(err)
	client, gateway := w.Lab.Host(world.ClientHost), w.Lab.Host("g1")
	environment := append(os.Environ(),
		"WORK="+work, "OBJ="+obj, "HOME="+work+"/home", "CLIENT_HOST="+client.Namespace, "GATEWAY_HOST="+gateway.Namespace,
		"GATEWAY_CONFIG="+w.Gateway.File, "STTCP="+program, "VIRTUAL_IP="+lab.VIP4.String(),
		"BUILDDIR="+regressDir, "SUDO=", "TEST_SHELL=sh", "TEST_SSH_UNSAFE_PERMISSIONS=1", "TEST_SSH_SSH=/usr/bin/ssh",
		"TEST_SSH_SSHD="+work+"/sshd", "TEST_SSH_SFTPSERVER="+work+"/sftp-server", "TEST_SSH_PLINK=plink", "TEST_SSH_PUTTYGEN=puttygen",
		"TEST_SSH_SSH_CONFOPTS=KexAlgorithms curve25519-sha256") // the default needs 0.1 s of processor time
	// start runs a program for which root's home is in the lab.
	start := func(h *lab.Host, label string, commandLine ...string) *lab.Process {
		const script = `mount --bind "$WORK/passwd" /etc/passwd; cd "$OBJ/.."; exec "$@"`
		cmd := exec.Command("unshare", append([]string{"--mount", "sh", "-ec", script, "-"}, commandLine...)...)
		cmd.Env = environment
		process, err := h.Start(label, cmd)
		w.Must(err)
		return process
	}
	for _, server := range []string{"s1", "s2"} {
		start(w.Lab.Host(server), "sshd", "socat", "TCP-LISTEN:22,reuseaddr,fork,nodelay,backlog=64", "EXEC:./serve "+server+",nofork")
		w.Must(w.Lab.Host(server).WaitListen(w.Ctx, 22))
	}
	limit, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	script := start(client, name, "env", "-C", obj, "sh", regressDir+"/test-exec.sh", obj, regressDir+"/"+name+".sh")
	if err := script.Wait(limit); err != nil || strings.Contains(script.Log(), "SKIPPED") {
		t.Errorf("%s.sh has not passed: %v", name, err)
	}
}
