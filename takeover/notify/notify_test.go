package notify

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture has a virtual IP whose command is a shell script. The script runs in dir, and appends to the file "calls".
type fixture struct {
	labtest.T
	dir string
	vip configs.VirtualIP
}

func newFixture(t *testing.T, script string) *fixture {
	t.Parallel()
	dir := t.TempDir()
	b := &fixture{T: labtest.Limit(t, time.Minute), dir: dir, vip: configs.VirtualIP{
		Name:      "front",
		Addresses: []configs.VIPAddress{{Address: lab.VIP4, Interface: "eth0"}, {Address: lab.VIP6, Interface: "eth1"}},
		Notify:    &configs.Notify{Command: []string{"/bin/sh", "-c", `cd "$0"; ` + script, dir}, Timeout: time.Minute},
	}}
	t.Cleanup(func() { t.Log("calls:", b.read("calls")) })
	return b
}

func (f *fixture) open() *Notifier {
	f.Helper()
	n, err := Open(configs.Node{Name: "g1", RunDir: f.dir}, &f.vip, slog.New(slog.NewTextHandler(f.Output(), nil)))
	f.Must(err)
	return n
}

func (f *fixture) read(file string) string {
	content, _ := os.ReadFile(filepath.Join(f.dir, file)) // a missing file is empty
	return strings.Join(strings.Fields(string(content)), " ")
}

// expectSuccess waits until the command has succeeded, and checks all calls up to then.
func (f *fixture) expectSuccess(n *Notifier, calls string) {
	f.Helper()
	labtest.WaitFor(f, func() bool { return n.Status().Succeeded })
	if got := f.read("calls"); got != calls {
		f.Fatalf("calls: %q, want %q", got, calls)
	}
}

func TestArgumentsAndVariables(t *testing.T) {
	b := newFixture(t, `echo "$@, $VIP_NODE, $VIP_ADDRESSES, $VIP_INTERFACES, $VIP_SOURCE_ADDRESSES" >>calls`)
	b.vip.SourceAddresses = []netip.Prefix{netip.MustParsePrefix("10.9.0.128/28")}
	n := b.open()
	defer n.Close()
	n.Begin(Active)
	b.expectSuccess(n, "front active, g1, 10.9.0.100 fd09::100, eth0 eth1, 10.9.0.128/28")
}

// The next daemon repeats the command only if the role or the addresses have changed.
func TestNextDaemon(t *testing.T) {
	b := newFixture(t, `echo $2 >>calls`)
	daemon := func(role Role, calls string) {
		t.Helper()
		n := b.open()
		n.Begin(role)
		b.expectSuccess(n, calls)
		b.Must(n.Close())
	}
	daemon(Active, "active")
	daemon(Active, "active")
	b.vip.Addresses[0].Address = netip.MustParseAddr("10.9.0.101")
	daemon(Active, "active active")
	daemon(Standby, "active active standby")

	n := b.open()
	defer n.Close()
	n.Stop() // a start that fails has no role
	n.Begin(Standby)
	n.Stop()
	b.expectSuccess(n, "active active standby stopped")
}

// A new role ends the former command with its children, even if they ignore SIGTERM.
// The command runs although the role is the same as at its last success.
func TestLatestRoleWins(t *testing.T) {
	b := newFixture(t, `trap "" TERM; exec 9>lock; flock -w 30 9 || echo overlap >>calls; echo $2 >>calls; [ $2 = active ] || sleep 100`)
	n := b.open()
	defer n.Close()
	n.Begin(Active)
	b.expectSuccess(n, "active")
	n.Set(Standby)
	labtest.WaitFor(b, func() bool { return b.read("calls") == "active standby" })
	n.Set(Active)
	b.expectSuccess(n, "active standby active")
	if st := n.Status(); st.Failures != 0 {
		t.Errorf("an ended command counts as a failure: %+v", st)
	}
}

// A command that a reload has interrupted runs again, also if an earlier one for this role has succeeded.
func TestInterruptedCommand(t *testing.T) {
	b := newFixture(t, `echo $2 >>calls; [ $(wc -l <calls) != 2 ] || sleep 100`)
	n := b.open()
	n.Begin(Active)
	b.expectSuccess(n, "active")
	n.Set(Active)
	labtest.WaitFor(b, func() bool { return b.read("calls") == "active active" })
	b.Must(n.Close())
	n = b.open()
	defer n.Close()
	n.Begin(Active)
	b.expectSuccess(n, "active active active")
}

func TestFailureIsRepeated(t *testing.T) {
	b := newFixture(t, `[ -e repaired ] && echo $2 >>calls`)
	n := b.open()
	defer n.Close()
	n.Begin(Active)
	labtest.WaitFor(b, func() bool { return n.Status().Error == "exit status 1" })
	b.Must(os.WriteFile(filepath.Join(b.dir, "repaired"), nil, 0o600))
	b.expectSuccess(n, "active")
	if st := n.Status(); st.Failures == 0 || st.Error != "" {
		t.Errorf("%+v", st)
	}
}

func TestTimeout(t *testing.T) {
	b := newFixture(t, `sleep 100`)
	b.vip.Notify.Timeout = 10 * time.Millisecond
	n := b.open()
	defer n.Close()
	n.Begin(Active)
	labtest.WaitFor(b, func() bool { return strings.Contains(n.Status().Error, "notify.timeout") })
	n.Stop() // it must not repeat the command
}

func TestOutputIsBounded(t *testing.T) {
	output, err := execute(t.Context(), []string{"/bin/sh", "-c", "seq 20000; echo denied >&2; exit 3"}, nil, time.Minute)
	if err == nil || len(output) > keptOutput || !strings.HasSuffix(output, "20000\ndenied") {
		t.Errorf("%v: %s", err, output)
	}
}
