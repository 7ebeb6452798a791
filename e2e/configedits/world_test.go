package configedits

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// The limits only end a test that hangs.
const (
	stepLimit  = 30 * time.Second
	startLimit = 90 * time.Second
	rowLimit   = 15 * time.Minute
)

// world is a lab with a client, three servers, and the nodes of a file.
type world struct {
	labtest.T
	rig.Scene
	shared  *sharedFiles
	file    file // what the nodes run with
	hasSSHD bool
	cancel  func() // ends Ctx, and with it the servers and clients
}

// startWorld starts the nodes of a file in a new lab, and drains a server. No edit may undo that decision.
func startWorld(t *testing.T, shared *sharedFiles, f file) *world {
	t.Helper()
	l := labtest.New(t, lab.Options{Hosts: lab.Standard(append([]string{"client"}, serverHosts...)...)})
	w := &world{T: labtest.Limit(t, rowLimit), Lab: l, shared: shared, file: f}
	w.Ctx, w.cancel = context.WithCancel(w.Ctx)
	w.Must(l.Host("client").IP("route add 10.7.0.0/24 via %v", lab.VIP4))
	w.startServers()
	w.startMissing()
	w.awaitCluster()
	w.operate("bystander", "drained", servers.DrainServer)
	return w
}

// close removes the lab before the end of the test.
func (w *world) close() {
	w.cancel()
	w.Must(w.Lab.Close())
}

// expand returns the text of a file for a host.
func (f file) expand(host, own, files string) []byte {
	address := lab.IPv4(lab.LAN, lab.Standard(host)[0].Number).String()
	text := strings.NewReplacer("$host", host, "$address", address, "$own", own, "$files", files).Replace(f.text)
	if host == "w1" {
		text = strings.Replace(text, "\nnode:\n", "\nnode:\n    role: witness\n", 1)
	}
	return []byte(text)
}

// parse returns a host's configuration without a lab.
func (f file) parse(host string) (*configs.Config, error) {
	return configs.Parse("sttcp.yaml", f.expand(host, "/own", "/files"), configs.HostChecks{})
}

func (w *world) text(f file, host string) []byte {
	return f.expand(host, w.Lab.Dir+"/"+host, w.shared.dir)
}

func (w *world) config(f file, host string) *configs.Config {
	addresses := func() ([]configs.VIPAddress, error) { // of g1, because only a single gateway serves its own addresses
		return []configs.VIPAddress{{Address: lab.IPv4(lab.LAN, 1), Interface: "eth0"}, {Address: lab.IPv6(lab.LAN, 1), Interface: "eth0"}}, nil
	}
	cfg, err := configs.Parse("sttcp.yaml", w.text(f, host), configs.HostChecks{Addresses: addresses})
	w.Must(err)
	return cfg
}

func (w *world) write(g *rig.Gateway, f file) {
	w.Must(os.WriteFile(g.File, w.text(f, g.Host.Name), 0o644))
}

func (w *world) nodes() []*rig.Gateway { return slices.Concat(w.Gateways, w.Witnesses) }

// hosts returns the hosts of the current file's nodes.
func (w *world) hosts() []string {
	if cluster := w.config(w.file, "g1").Cluster; cluster != nil {
		return slices.Sorted(slices.Values(cluster.Voters))
	}
	return []string{"g1"}
}

// startMissing starts the nodes of the current file that do not run.
func (w *world) startMissing() {
	for _, name := range w.hosts() {
		if w.Node(name) != nil {
			continue
		}
		if w.Lab.Host(name) == nil {
			_, err := w.Lab.AddHost(lab.Standard(name)[0])
			w.Must(err)
		}
		host := w.Lab.Host(name)
		g := &rig.Gateway{Process: &lab.Process{Host: host}, File: host.File("sttcp.yaml")}
		w.write(g, w.file)
		w.launch(g)
		w.Add(g)
	}
}

// launch starts a daemon with the current file.
func (w *world) launch(g *rig.Gateway) {
	_, socket := w.config(w.file, g.Host.Name).AdminAddr()
	g.Admin = admin.Dial(socket, "")
	w.Cleanup(g.Admin.Close)
	w.Must(g.Restart())
}

// end sends a signal to a daemon, and waits for its exit.
func (w *world) end(g *rig.Gateway, signal unix.Signal) { w.Must(g.Signal(signal), g.Wait(w.Ctx)) }

// order is the order in which the nodes get a new file.
type order string

const (
	activeFirst order = "the active gateway first"
	activeLast  order = "the active gateway last"
)

// apply gives each node another file, and has change make the node use it. Voters that come or go are started or stopped afterwards.
func (w *world) apply(next file, in order, change func(*rig.Gateway)) {
	active := w.active(w.config(w.file, "g1").VirtualIPs[0].Name)
	sequence := append(slices.DeleteFunc(w.nodes(), func(g *rig.Gateway) bool { return g == active }), active)
	if in == activeFirst {
		slices.Reverse(sequence)
	}
	w.file = next
	w.startSSHD()
	leaves := func(g *rig.Gateway) bool { return !slices.Contains(w.hosts(), g.Host.Name) }
	for _, g := range slices.DeleteFunc(slices.Clone(sequence), leaves) {
		w.write(g, next)
		change(g)
	}
	for _, g := range sequence {
		if leaves(g) {
			w.end(g, unix.SIGTERM)
		}
	}
	w.Witnesses = slices.DeleteFunc(w.Witnesses, leaves)
	w.startMissing()
	w.awaitCluster()
}

func (w *world) reload(g *rig.Gateway) {
	_, err := g.Command(w.Ctx, "reload")
	w.Must(err)
}

// restart does what `systemctl restart sttcp` does.
func (w *world) restart(g *rig.Gateway) {
	w.end(g, unix.SIGUSR2)
	w.launch(g)
	w.await(g, "the next daemon", func(admin.Status) error { return nil })
}

// await waits until a node has started, and cond returns nil for its status.
func (w *world) await(g *rig.Gateway, what string, cond func(admin.Status) error) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Ctx, startLimit)
	defer cancel()
	w.Must(g.UntilReady(ctx, what, cond))
}

// awaitCluster waits until each virtual IP has an active gateway, and all gateways are in sync.
func (w *world) awaitCluster() {
	w.Helper()
	for _, g := range w.nodes() {
		w.await(g, "active gateways, and the others in sync", func(st admin.Status) error {
			for _, v := range st.VirtualIPs {
				if v.Active == "" || len(v.Synced) < len(w.Gateways) {
					return fmt.Errorf("%s reports %+v", st.Node, v)
				}
			}
			return nil
		})
	}
}

func (w *world) status(g *rig.Gateway) admin.Status {
	w.Helper()
	st, err := g.Admin.Status(w.Ctx)
	w.Must(err)
	return st
}

// active returns the active gateway of a virtual IP.
func (w *world) active(vip string) *rig.Gateway {
	for _, v := range w.status(w.Gateway).VirtualIPs {
		if v.Name == vip {
			return cmp.Or(w.Node(v.Active), w.Gateway)
		}
	}
	return w.Gateway
}

// operate carries out an operator's command for a server of a service, or without a server for the service.
func (w *world) operate(service, server string, action servers.Action) {
	w.Helper()
	t := w.target(service)
	request := admin.OperationRequest{Name: path.Join(service, server), Op: action, Confirmed: true, Copied: action == servers.ReadyServer}
	_, err := w.active(t.vip.Name).Admin.Operate(w.Ctx, request, nil)
	w.Must(err)
}

// bringBack makes a server ready. The servers have no data to copy.
func (w *world) bringBack(t target, server string) {
	w.Helper()
	if t.Stateful {
		w.await(w.active(t.vip.Name), "a passed check of "+server, func(st admin.Status) error {
			if slices.ContainsFunc(st.Servers, func(s status.Server) bool { return s.Service == t.Name && !s.Healthy }) {
				return errors.New("a server is not healthy")
			}
			return nil
		})
		w.operate(t.Name, "", servers.FreezeService)
	}
	w.operate(t.Name, server, servers.ReadyServer)
}

// bringBackStale does what an operator does after an edit that has given a stateful service a server without its data.
func (w *world) bringBackStale() (wasStale bool) {
	w.Helper()
	for _, t := range w.targets() {
		for _, server := range w.status(w.active(t.vip.Name)).Servers {
			if t.Stateful && server.Service == t.Name && server.State == servers.Stale {
				w.bringBack(t, server.Name)
				wasStale = true
			}
		}
	}
	return wasStale
}

// decisions are those that an edit keeps, although a fresh start could make others.
type decisions struct {
	gateways  map[string]string // the active one of each virtual IP
	primaries map[string]string // of each service that has one primary for all new clients
}

func (w *world) decisions() (made decisions, err error) {
	made = decisions{gateways: map[string]string{}, primaries: map[string]string{}}
	for _, t := range w.targets() {
		made.gateways[t.vip.Name] = w.active(t.vip.Name).Host.Name
		if made.primaries[t.Name], err = w.primary(t); err != nil {
			return made, err
		}
	}
	return made, nil
}

// primary returns the primary of all new clients of a service, or "" if the service balances them.
func (w *world) primary(t target) (string, error) {
	if t.BalanceInForce() != configs.BalancePrimary {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(w.Ctx, stepLimit)
	defer cancel()
	_, listed, err := w.newClient(ctx, t, t.endpoints()[0])
	return listed.Primary, err
}

// pictureAfter brings about the decisions of another world with an operator's commands, and returns the picture.
func (w *world) pictureAfter(want decisions) (stateSnapshot, error) {
	w.Helper()
	for _, t := range w.targets() {
		if g := w.Node(want.gateways[t.vip.Name]); g != w.active(t.vip.Name) {
			w.moveTo(t.vip.Name, g)
		}
		primary, err := w.primary(t)
		if err != nil {
			return nil, err
		}
		if primary != want.primaries[t.Name] { // the other server becomes primary, and stays it
			w.operate(t.Name, primary, servers.DrainServer)
			w.bringBack(t, primary)
		}
	}
	return w.picture()
}

func (w *world) moveTo(vip string, g *rig.Gateway) {
	w.Helper()
	_, err := w.active(vip).Admin.Switchover(w.Ctx, admin.SwitchoverRequest{VIP: vip, To: g.Host.Name, Confirmed: true})
	w.Must(err)
	w.awaitCluster()
}

// switchOver moves each virtual IP to its standby.
func (w *world) switchOver() {
	for _, v := range w.config(w.file, "g1").VirtualIPs {
		active := w.active(v.Name)
		w.moveTo(v.Name, w.Gateways[slices.IndexFunc(w.Gateways, func(g *rig.Gateway) bool { return g != active })])
	}
}
