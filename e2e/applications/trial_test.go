package applications

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
)

const (
	// patience limits a trial. It only ends one that hangs. Several browsers on two cores need minutes, and so do a million requests.
	patience = 20 * time.Minute
	// stepsAround is the number of the client's steps before a fault, and after it.
	stepsAround = 5
)

// trial is one application that meets one fault. Its methods end the test after an unexpected error.
//
//	rc ---- router ---- g1, s1, s2; in a cluster also g2 and w1
type trial struct {
	labtest.T
	rig.Scene
	row     row
	want    outcome
	s1, s2  *lab.Host
	service *configs.Service // from the row's file
	client  *client
	sshKeys *rig.SSHKeys // only in rows with SSH
	// drainWaited is true if the operator had to end the connection, because `drain` kept waiting for it.
	drainWaited bool
}

// checkOutcome fails the test unless a new client with this number experiences a fault as the row says.
func (t *trial) checkOutcome(number int, cause func(*trial)) {
	t.client = t.startClient(number)
	t.client.steps(stepsAround)
	t.checkClientWorks("before the fault")
	before := t.clientSockets()

	cause(t)

	t.client.steps(stepsAround)
	if got := t.outcome(before); got != t.want {
		t.Fatalf("the outcome is %q, but the row says %q; the client's error: %v", got, t.want, t.client.err)
	}
}

// outcome returns what the client has experienced. before are its sockets before the fault.
func (t *trial) outcome(before []string) outcome {
	if t.client.err == nil && t.row.hasOneRequest {
		return survives
	}
	if t.client.err == nil {
		if after := t.clientSockets(); !slices.Equal(before, after) {
			t.Fatalf("the client has reconnected by itself: its sockets were %v, and are %v", before, after)
		}
		return survives
	}
	if !t.client.disconnected() {
		t.Fatal(t.client.err)
	}
	t.Log(t.client.err)
	second := t.startClient(2)
	if second.steps(stepsAround); second.err != nil {
		t.Fatalf("a new connection does not work: %v", second.err)
	}
	if t.drainWaited {
		return delaysDrain
	}
	return reconnect
}

// newTrial starts the servers and the gateways.
func newTrial(test *testing.T, r row, c column) *trial {
	t := &trial{T: labtest.Limit(test, patience), row: r, want: c.expected(r), service: loadService(test, r)}

	var keys []string
	if c.sharesData {
		t.row.script, keys = r.shared.script, r.shared.keys
	}
	nodes, voters := []string{"g1"}, []string(nil)
	if c.needsCluster {
		nodes = []string{"g1", "g2", "w1"}
		voters = nodes
	}
	t.createHosts(nodes...)
	r.start(t, t.s1)
	r.start(t, t.s2)

	t.Must(t.Launch(rig.Config{Voters: voters, Extra: t.configText(keys)}))
	if c.needsCluster {
		t.Must(t.WaitActive(t.Ctx))
	}
	t.waitState(t.s1, "up")
	if r.replicated {
		t.waitState(t.s2, "down")
	} else {
		t.waitState(t.s2, "up")
	}
	return t
}

// createHosts creates the lab with hosts for these nodes, and with what the row's programs need.
func (t *trial) createHosts(nodes ...string) {
	hosts := slices.Concat([]string{"rc", "router", "s1", "s2"}, nodes, t.row.hosts)
	t.Lab = labtest.New(t.T.T, lab.Options{Hosts: lab.Standard(hosts...)})
	t.s1, t.s2 = t.Lab.Host("s1"), t.Lab.Host("s2")
	if t.row.prepare != nil {
		t.row.prepare(t)
	}
}

// configPath returns the path of a row's configuration file.
func (r row) configPath() string { return filepath.Join("../../configs/examples", r.config) }

// loadService validates a row's configuration file, and returns its first service.
func loadService(t *testing.T, r row) *configs.Service {
	t.Helper()
	text, err := os.ReadFile(r.configPath())
	if err != nil {
		t.Fatal(err)
	}
	return parseService(t, r.configPath(), string(text))
}

// parseService validates a configuration, and returns its first service.
func parseService(t *testing.T, name, text string) *configs.Service {
	t.Helper()
	c, err := configs.Parse(name, []byte(text), configs.HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	return &c.VirtualIPs[0].Services[0]
}

// nodeKey matches the key `node` of a configuration file, if it has only the name.
var nodeKey = regexp.MustCompile(`(?m)^node:(?: \{name: g1\}|\n  name: g1)$`)

// serversKey matches the key `servers` of a service, and captures its indentation.
var serversKey = regexp.MustCompile(`(?m)^( +)servers:`)

// configText returns the row's configuration file with the lab's paths, and without the key that rig writes. It adds
// keys to the service.
func (t *trial) configText(keys []string) string {
	text, err := os.ReadFile(t.row.configPath())
	t.Must(err)
	return strings.ReplaceAll(nodeKey.ReplaceAllString(withKeys(string(text), keys), ""), "/etc/sttcp", t.Lab.Dir)
}

// withKeys adds keys to the service of a configuration.
func withKeys(config string, keys []string) string {
	for _, key := range keys {
		config = serversKey.ReplaceAllString(config, "${1}"+key+"\n$0")
	}
	return config
}

// started ends the test if a function of rig could not start its program.
func (t *trial) started(_ *lab.Process, err error) {
	t.Helper()
	t.Must(err)
}

// run runs a command in a host, and returns its output.
func (t *trial) run(h *lab.Host, name string, args ...string) string {
	t.Helper()
	out, err := h.Run(t.Ctx, name, args...)
	t.Must(err)
	return out
}

// write writes a file, and creates its directory.
func (t *trial) write(path, text string) {
	t.Helper()
	t.Must(os.MkdirAll(filepath.Dir(path), 0o755))
	t.Must(os.WriteFile(path, []byte(text), 0o644))
}

// startScript runs a shell script that starts a server, and waits until this listens on a port. The script runs in the
// directory h.File("server"), which outlasts a restart. It has its own host name, mounts and /run, and no name server.
// $SETTINGS are the row's settings, and $TESTDATA is the directory testdata.
func (t *trial) startScript(h *lab.Host, port int, script string) {
	t.Helper()
	testdata, err := filepath.Abs("testdata")
	t.Must(err)
	t.started(rig.StartScript(t.Ctx, h, port, script, "SETTINGS="+t.row.settings, "TESTDATA="+testdata, "PYTHONDONTWRITEBYTECODE=1"))
}

// nameOf returns the name of a host's server in the row's configuration.
func (t *trial) nameOf(h *lab.Host) string {
	if h == t.s1 {
		return t.service.Servers[0].Name
	}
	return t.service.Servers[1].Name
}

// other returns the other server.
func (t *trial) other(server *lab.Host) *lab.Host {
	if server == t.s1 {
		return t.s2
	}
	return t.s1
}

// sttcp runs a command at the active gateway.
func (t *trial) sttcp(args ...string) {
	t.Helper()
	out, err := t.Gateway.Command(t.Ctx, args...)
	t.Must(err)
	t.Logf("sttcp %s\n%s", strings.Join(args, " "), out)
}

// waitState waits until the active gateway reports a state of a server.
func (t *trial) waitState(server *lab.Host, want string) {
	t.Helper()
	name := t.nameOf(server)
	t.Must(t.Gateway.Until(t.Ctx, name+" to be "+want, func(st admin.Status) error {
		found := slices.ContainsFunc(st.Servers, func(s status.Server) bool { return s.Name == name && string(s.State) == want })
		if !found || st.Starting {
			return fmt.Errorf("the servers are %+v", st.Servers)
		}
		return nil
	}))
}

// socket is an established connection, as the client's own kernel lists it.
type socket struct{ local, remote netip.AddrPort }

// sockets returns all connections of the client, also the data connections of FTP.
func (t *trial) sockets() (list []socket) {
	t.Helper()
	for line := range strings.Lines(t.run(t.Lab.Host("rc"), "ss", "-Htn", "state", "established", "dst", lab.VIP4.String())) {
		fields := strings.Fields(line)
		list = append(list, socket{netip.MustParseAddrPort(fields[2]), netip.MustParseAddrPort(fields[3])})
	}
	return list
}

// clientSockets returns the local addresses of the client's connections to the service's port.
func (t *trial) clientSockets() (addresses []string) {
	t.Helper()
	for _, s := range t.sockets() {
		if int(s.remote.Port()) == t.port() {
			addresses = append(addresses, s.local.String())
		}
	}
	if len(addresses) == 0 {
		t.Fatal("the client has no connection to the service")
	}
	slices.Sort(addresses)
	return addresses
}

// port returns the port to which the client connects.
func (t *trial) port() int { return int(t.service.Ports[0].First) }

// waitConnections waits until the active gateway lists each of the client's connections, and cond returns nil for it.
func (t *trial) waitConnections(what string, cond func(status.Connection) error) (found []status.Connection) {
	t.Helper()
	sockets := t.clientSockets()
	t.Until(what, func() error {
		list, err := t.Gateway.Admin.Connections(t.Ctx, admin.ConnFilter{})
		if err != nil {
			return err
		}
		found = slices.DeleteFunc(list.Connections, func(c status.Connection) bool { return !slices.Contains(sockets, c.Client) })
		if len(found) != len(sockets) {
			return fmt.Errorf("of %v, the gateway lists %+v", sockets, found)
		}
		for _, c := range found {
			if err := cond(c); err != nil {
				return err
			}
		}
		return nil
	})
	return found
}

// connections returns the client's connections, as the active gateway lists them.
func (t *trial) connections() []status.Connection {
	t.Helper()
	return t.waitConnections("the client's connections", func(status.Connection) error { return nil })
}

// primary returns the server whose responses the client's first connection gets.
func (t *trial) primary() *lab.Host {
	t.Helper()
	switch name := t.connections()[0].Primary; name {
	case t.nameOf(t.s1):
		return t.s1
	case t.nameOf(t.s2):
		return t.s2
	default:
		t.Fatalf("the connection's primary is %q", name)
		return nil
	}
}

// checkClientWorks ends the test if the client has had an error.
func (t *trial) checkClientWorks(when string) {
	t.Helper()
	if t.client.err != nil {
		t.Fatalf("%s: %v", when, t.client.err)
	}
}
