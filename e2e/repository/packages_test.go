package repository

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
)

// The host has the service "old" enabled, in each of the three ways. The package enables "new".
const (
	hostBefore = `mkdir -p bin usr/sbin etc/rc2.d etc/systemd/system/multi-user.target.wants
		ln -s /lib/systemd/system/old.service etc/systemd/system/multi-user.target.wants/
		ln -s ../init.d/old etc/rc2.d/S01old
		echo 'old stream tcp' >etc/inetd.conf`
	installation = `#!/bin/sh -e
		[ "$1" != update ] || exit 0
		cd "$DPKG_ROOT/etc"
		mkdir systemd/system/sockets.target.wants
		ln -s /lib/systemd/system/new.service systemd/system/multi-user.target.wants/
		ln -s /lib/systemd/system/new.socket systemd/system/sockets.target.wants/
		ln -s /lib/systemd/system/new.service systemd/system/alias.service
		ln -s /dev/null systemd/system/masked.service
		ln -s ../init.d/new rc2.d/S01new
		mv rc2.d/S01old rc2.d/S02old
		echo 'new stream tcp' >>inetd.conf
		`
	hostAfter = `etc/rc2.d/K01new
etc/rc2.d/S02old
etc/systemd/system/masked.service
etc/systemd/system/multi-user.target.wants/old.service
old stream tcp
# new stream tcp
`
)

// TestInstallEnablesNoService runs e2e/install-packages with a fake apt-get, in a folder that stands for the host.
func TestInstallEnablesNoService(t *testing.T) {
	labtest.NeedRoot(t)
	script, err := filepath.Abs("../install-packages")
	labtest.Must(t, err)
	for name, end := range map[string]string{"success": "true", "failure": "false", "interruption": "kill -INT 0"} {
		root := t.TempDir()
		shell := func(commands string) string {
			out, err := exec.Command("sh", "-ec", "cd "+root+"; "+commands).CombinedOutput()
			if err != nil {
				t.Fatalf("%s: %v: %s", commands, err, out)
			}
			return string(out)
		}
		shell(hostBefore)
		labtest.Must(t, os.WriteFile(root+"/bin/apt-get", []byte(installation+end), 0o700),
			os.WriteFile(root+"/bin/dpkg-query", []byte("#!/bin/sh\n"), 0o700))
		install := exec.Command(script, "new")
		install.Env = append(os.Environ(), "DPKG_ROOT="+root, "PATH="+root+"/bin:"+os.Getenv("PATH"))
		install.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // the interruption must not reach this test
		if out, err := install.CombinedOutput(); (err == nil) != (name == "success") {
			t.Errorf("%s: %v: %s", name, err, out)
		}
		if got := shell("find etc usr/sbin -type l -o -name policy-rc.d | LC_ALL=C sort; cat etc/inetd.conf"); got != hostAfter {
			t.Errorf("%s has left:\n%s", name, got)
		}
	}
}
