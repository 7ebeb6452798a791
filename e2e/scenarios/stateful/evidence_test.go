package stateful

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestDataBelongToMachines edits the file while s1 is stale. No edit may make it count.
func TestDataBelongToMachines(t *testing.T) {
	t.Parallel()
	w, c := newStaleStore(t)
	edit := func(s rig.Service, states string) {
		t.Helper()
		s.Ports, s.Extra = "6379", "stateful: true\n"+s.Extra
		w.Reload(rig.Config{Services: []rig.Service{s}})
		w.WaitStates(states)
		w.Must(world.AskRedis(c, "1", "GET", "a"))
		if n := w.Service(s.Name).Connections; n != 1 {
			t.Errorf("service %s has %d connections, want 1", s.Name, n)
		}
	}
	edit(rig.Service{Name: "renamed"}, "s1 stale, s2 up")
	edit(rig.Service{Name: "svc", Servers: []string{"s2", "s1"}, ServerNames: map[string]string{"s1": "s2", "s2": "s1"}}, "s1 up, s2 stale")
	edit(rig.Service{Name: "svc", Servers: []string{"s2"}, Extra: "legs: 1"}, "s2 up")
	edit(rig.Service{Name: "svc"}, "s1 stale, s2 up")

	w.Reload(rig.Config{Services: []rig.Service{{Name: "other", Ports: "80"}}})
	if _, err := c.ReadLine(); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the connection of a removed stateful service ends with %v", err)
	}
	w.Reload(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: "stateful: true"}}})
	w.WaitStates("s1 stale, s2 up")
}

// TestLossOfPower reboots a server under an idle connection. No FIN or RST tells the gateway, and the check has no identity.
func TestLossOfPower(t *testing.T) {
	t.Parallel()
	for name, after := range map[string]func(*world.World, *rig.Conn){
		"stateful: true": func(w *world.World, c *rig.Conn) {
			w.WaitStates("s1 stale, s2 up")
			w.Must(world.AskRedis(c, "1", "GET", "order"))
		},
		"stateful: false": func(w *world.World, c *rig.Conn) {
			w.WaitStates("s1 up, s2 up")
			w.WaitLegs(c, "s2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(rig.StartRedis)
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: name}}})
			c := w.DialRedis()
			w.SetKey(c, "order")
			powerOn, err := w.Lab.Host("s1").PowerOff()
			w.Must(err)
			w.WaitUnhealthy("s1")
			w.ServeOn("s1", rig.StartRedis)
			w.Must(powerOn())
			after(w, c)
		})
	}
}

// TestFreezeAwaitsResponses has a request under way that Redis answers only when a direct client pushes an element.
func TestFreezeAwaitsResponses(t *testing.T) {
	t.Parallel()
	w, c := newStaleStore(t)
	address := c.LocalAddr().String()
	w.Must(c.Send("BRPOPLPUSH jobs done 0"))
	w.Until("the request", func() error {
		if clients := w.RedisCLI("s2", "CLIENT", "LIST"); !world.HasAll(clients, []string{"brpoplpush"}) {
			return errors.New(clients)
		}
		return nil
	})
	w.WantOutput(w.Command("service freeze svc --timeout 300ms", false), address, "no response to its last request")
	if w.Service("svc").Frozen {
		t.Error("a freeze that has failed is in force")
	}

	w.Operate("service", "freeze", "svc", "--timeout", "300ms", "--yes")
	w.CopyData("s2", "s1")
	w.RedisCLI("s2", "LPUSH", "jobs", "late")
	if got, err := world.ReadReply(c); got != "late" {
		t.Fatalf("the response is %q: %v", got, err)
	}
	w.WantOutput(w.Command("server ready s1 --copied --yes", false), address, "it received a response during the freeze")
	w.WaitStates("s1 stale, s2 up")

	w.Operate("service", "freeze", "svc")
	w.CopyData("s2", "s1")
	w.Refused("--copied", "server", "ready", "s1")
	w.Operate("server", "ready", "s1", "--copied")
	w.WaitStates("s1 up, s2 up")
}

var ftpService = rig.Service{Name: "files", Ports: "21", Extra: "protocol: ftp"}

// newFTPSession starts a writable FTP service, and logs in.
func newFTPSession(t *testing.T) (w *world.World, ask func(command string, code int)) {
	w = world.New(t, lab.Options{})
	w.Serve(rig.StartWritableVsftpd)
	w.MustStart(rig.Config{Services: []rig.Service{ftpService}})
	return w, logInToFTP(w)
}

// logInToFTP opens a session. ask sends a command, whose reply must have the code.
func logInToFTP(w *world.World) (ask func(command string, code int)) {
	return logInOn(w, w.Dial(lab.VIP4, 21))
}

// logInOn is logInToFTP for a connection that is open already.
func logInOn(w *world.World, c *rig.Conn) (ask func(command string, code int)) {
	ftp := world.FTPDialog{World: w}
	ask = func(command string, code int) {
		w.Helper()
		_, err := ftp.Command(c, command, code)
		w.Must(err)
	}
	_, err := ftp.Reply(c, 220)
	w.Must(err)
	ask("USER anonymous", 331)
	ask("PASS guest", 230)
	return ask
}

// TestFTPFollowsPrimary creates a directory that one server has already, as if another client had been faster there.
func TestFTPFollowsPrimary(t *testing.T) {
	t.Parallel()
	for host, code := range map[string]int{"s1": 550, "s2": 257} {
		t.Run(host, func(t *testing.T) {
			t.Parallel()
			w, ask := newFTPSession(t)
			w.Must(os.Mkdir(w.Lab.Host(host).File("ftp/up/lock"), 0o755))
			ask("MKD /up/lock", code)
			if w.Service("files").Protected {
				t.Error("the client has its reply, and the backup still counts")
			}
			w.WaitStates("s1 up, s2 stale")
			ask("RMD /up/lock", 250)
		})
	}
}

// TestDrainedServerMissesChange changes files without an upload. Only a command that has succeeded makes a server stale.
func TestDrainedServerMissesChange(t *testing.T) {
	t.Parallel()
	w, ask := newFTPSession(t)
	ask("MKD /up/both", 257)

	w.Operate("server", "drain", "s1")
	ask("DELE /up/absent", 550)
	ask("NOOP", 200)
	w.Operate("server", "ready", "s1")

	w.Operate("server", "drain", "s1")
	ask("RMD /up/both", 250)
	w.WaitStates("s1 stale, s2 up")
	w.Refused("--copied", "server", "ready", "s1")
	w.Operate("service", "freeze", "files")
	w.Operate("server", "ready", "s1", "--copied")
	w.WaitStates("s1 up, s2 up")
	ask("NOOP", 200)
}

// TestIdleTimeouts sends a write when one server has closed the idle connection, and the other server has not yet.
func TestIdleTimeouts(t *testing.T) {
	t.Parallel()
	for name, closing := range map[string][]string{"only the primary": {"s1"}, "the backup first": {"s2", "s1"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newStore(t)
			c := w.DialRedis()
			w.Must(world.AskRedis(c, "OK", "ACL", "SETUSER", "idler", "on", "nopass", "+@all", "~*"))
			w.Must(world.AskRedis(c, "OK", "AUTH", "idler", "any"))
			// The connections are opened first, because the second server must close within a second.
			var operators []*rig.Conn
			for _, host := range closing {
				operators = append(operators, w.Dial(w.Lab.Host(host).Addr4(), world.RedisPort))
			}
			const closeIdler = "CLIENT KILL USER idler"
			w.Must(operators[0].Ask(closeIdler, ":1"))
			w.Must(c.Send("SET late 1"))
			for _, operator := range operators[1:] {
				w.Must(operator.Ask(closeIdler, ":1"))
			}
			if line, err := c.ReadLine(); err == nil {
				t.Fatalf("the client has got %q", line)
			}
			w.WaitNoConnections()
			w.Must(w.DialRedis().Ask("EXISTS late", ":0"))
			w.WaitStates("s1 up, s2 up")
		})
	}
}

// A client that has reset its connection repeats nothing. The gate does not wait for a diverged backup, so this client has seen a write
// confirmed that the backup lacks.
func TestResetLeavesDivergedBackupBehind(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	c := w.DialRedis()
	w.RedisCLI("s2", "SET", "stray", "1")
	w.Must(w.DialRedis().Ask("EXISTS stray", ":0"))
	w.WaitStates("s1 up, s2 diverged")
	_, err := w.Lab.Host("s2").DropArriving("meta length > 500")
	w.Must(err, c.Ask(fmt.Sprintf("SET late %0600d", 1), "+OK"))
	w.Must(c.SetLinger(0), c.Close())
	w.WaitStates("s1 up, s2 stale")
}
