package termination

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// output runs a command that must succeed.
func (w *sshWorld) output(command string) string {
	w.Helper()
	out, err := w.startClient("ssh", lab.VIP4.String(), command).finish("")
	w.Must(err)
	return string(out)
}

// TestShellDoesNotEmptyTheBackupsHome enters a folder whose name the backup has chosen differently, and empties it at once.
func TestShellDoesNotEmptyTheBackupsHome(t *testing.T) {
	t.Parallel()
	w := newSSHWorld(t)
	w.output("echo figures >report")
	for _, shell := range []struct{ terminal, states string }{
		{"-tt", "s1 up, s2 up"},
		{"-T", "s1 up, s2 stale"}, // the input that the backup has missed may have been a file
	} {
		c := w.startClient("ssh", shell.terminal, lab.VIP4.String())
		_, err := fmt.Fprintln(c.stdin, `echo "made:"$(mktemp -d work.XXXXXX)`)
		w.Must(err)
		for lines := bufio.NewScanner(c.stdout); lines.Scan(); {
			if _, name, isMade := strings.Cut(lines.Text(), "made:work"); isMade {
				_, err = c.finish("cd work" + name + "; rm -f *; exit\n")
				w.Must(err)
				break
			}
		}
		w.WaitNoConnections()
		for _, server := range []string{"s1", "s2"} {
			_, err := os.Stat(w.home(server, "report"))
			w.Must(err)
		}
		w.WaitStates(shell.states)
	}
}

// TestStatefulSSH checks which commands make a server stale, and that it then serves nobody.
func TestStatefulSSH(t *testing.T) {
	t.Parallel()
	w := newSSHWorldWith(t, "stateful: true")
	restore := func() {
		w.WaitStates("s1 up, s2 stale")
		w.WaitNoConnections()
		w.Operate("server", "ready", "s2", "--copied")
		w.WaitStates("s1 up, s2 up")
	}
	w.output("echo old >price; cat price")
	w.WaitNoConnections()
	if s := w.Service("ssh"); !s.Protected {
		t.Errorf("after equal results, the status says %q", s.Unprotected)
	}

	w.output("mktemp")
	restore()

	w.Must(os.Remove(w.home("s2", "price")))
	w.output("test -e price")
	restore()

	w.Operate("server", "drain", "s2")
	w.output("echo new >price")
	w.WaitStates("s1 up, s2 stale")
	w.WantOutput(w.Command("server ready s2", false), "--copied")
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	if out, err := w.startClient("ssh", lab.VIP4.String(), "true").finish(""); err == nil {
		t.Errorf("the stale server has served a client: %q", out)
	}
}
