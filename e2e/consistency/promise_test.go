package consistency

// The promise test gives a service an operator who acts at random: commands, edits of the file, recipes and faults. Whenever
// the status says "protected", or a command says "safe", the operator may take a server away at once. No connection that
// was promised to survive may end, and each server that is up must have all confirmed writes. The operator forces nothing
// that a command has refused, and destroys no data that the gateway has not called dispensable.

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// subject is a service under the promise test.
type subject struct {
	name        string
	store       store
	keys        string       // of the service, besides its protocol and its legs
	isStateful  bool         // both servers execute every write, and a server may lose its disk
	replication *replication // nil: the service has two legs
	// getsNoBackups means that only a new connection is protected again after a server's loss, and no command closes the others.
	getsNoBackups bool
	// hasNoData means that no server becomes stale, so no recipe closes the connections that a server cannot join.
	hasNoData bool
	// newCopier is set if each gateway runs `sttcp resync`. The operator then copies only to the servers in drain or maint.
	newCopier     func(labtest.T, *lab.Lab) copier
	sharesCounter bool // all writers also increment one key, so the servers stay equal only with serialize
}

var (
	resyncedRedis = subject{name: "serialized redis with resync", store: redisStore, isStateful: true, keys: "serialize: true",
		newCopier: newRedisCopier, sharesCounter: true}
	resyncedFTP = subject{name: "ftp with resync", store: ftpStore, newCopier: newTreeCopier}
)

// The stateful subjects without resync have no identity in their checks, as with a password.
var subjects = []subject{
	{name: "stateful redis", store: redisStore, isStateful: true, keys: `health: {send: "PING\r\n", expect: PONG}`},
	{name: "stateful postgres", store: postgresStore, isStateful: true},
	{name: "ftp", store: ftpStore},
	resyncedRedis,
	resyncedFTP,
	{name: "replicated redis", store: redisStore, replication: &redisReplication,
		keys: `health: {send: "INFO replication\r\nQUIT\r\n", expect: "role:master"}`},
}

// shortSubjects is the number of subjects in the short form, which gives each only one of the two scenes.
const shortSubjects = 4

func TestPromises(t *testing.T) {
	scenes := []struct {
		name   string
		voters []string
	}{{"one gateway", nil}, {"cluster", []string{"g1", "g2", witnessHost}}}
	for i, s := range subjects {
		for k, scene := range scenes {
			if isShortForm := i < shortSubjects && k == i%len(scenes); !isShortForm && !labtest.Covers(i, k, len(scenes)) {
				continue
			}
			t.Run(scene.name+"/"+s.name, func(t *testing.T) {
				t.Parallel()
				newOperator(t, s, scene.voters, nil).play()
			})
		}
	}
	runWithSpread(t)
}

func (o *operator) play() {
	defer o.logCounts()
	for end := time.Now().Add(duration(o.T.T)); time.Now().Before(end) && !o.Failed(); {
		o.playRound()
	}
	o.checkUsefulness()
}

// operator runs a subject.
type operator struct {
	labtest.T
	rig.Scene
	subject
	random        *rand.Rand
	voters        []string
	spread        *rig.Spread // nil: an ordinary virtual IP
	clientResults *clientResults
	writers       []*writer
	slow          sync.WaitGroup // the slow writes

	// What the file says.
	service string
	hosts   []*lab.Host
	names   map[string]string // of the servers, by their hosts

	programs map[*lab.Host]*lab.Process
	away     map[*lab.Host]rig.Repair // how each server returns that the operator has taken away
	lostDisk map[*lab.Host]bool       // whether such a server returns without its data
	writable *lab.Host                // with replication: the writable server
	promised []string                 // the clients of the connections that must have survived the last loss

	copier  copier
	resyncs map[*rig.Gateway]*lab.Process

	counts map[string]int // of actions, refusals and promises
	watch  watch
}

func newOperator(t *testing.T, s subject, voters []string, spread *rig.Spread) *operator {
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("g1", "g2", "g3", witnessHost, clientHost, "router", "s1", "s2", "s3")})
	o := &operator{
		T: labtest.T{T: t, Ctx: t.Context()}, Lab: l, subject: s, random: labtest.Rand(t), voters: voters, clientResults: newClientResults(),
		service: "app", hosts: []*lab.Host{l.Host("s1"), l.Host("s2")}, names: map[string]string{"s1": "a", "s2": "b", "s3": "c"},
		programs: map[*lab.Host]*lab.Process{}, away: map[*lab.Host]rig.Repair{}, writable: l.Host("s1"), counts: map[string]int{},
		spread: spread, lostDisk: map[*lab.Host]bool{}, resyncs: map[*rig.Gateway]*lab.Process{},
	}
	if s.newCopier != nil {
		o.copier = s.newCopier(o.T, l)
		o.store.start = o.copier.start
	}
	o.StartPrograms = func(_ context.Context, h *lab.Host) error { return o.startAgain(h, o.lostDisk[h]) }
	for _, h := range o.hosts {
		o.Must(o.start(h))
		if s.replication == nil || h == o.writable {
			o.load(h, "")
		}
	}
	o.Must(o.Launch(o.config()))
	o.restartResync(unix.SIGTERM, o.Gateways...)
	address := lab.VIP4
	if spread != nil {
		address = rig.Shared4
		o.Must(o.Rebalance(o.Ctx), o.RouteShared(o.Gateways...))
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	t.Cleanup(o.slow.Wait)
	for _, name := range []string{"w", "x", "y"} {
		w := &writer{T: o.T, store: s.store, from: l.Host(clientHost), to: address, clientResults: o.clientResults, name: name, sharesCounter: s.sharesCounter}
		o.writers = append(o.writers, w)
		w.start()
	}
	o.repair()
	gateways := slices.Clone(o.Gateways)
	o.watch.logf = o.record
	running.Go(func() { o.watch.run(o.Ctx, gateways, s) })
	return o
}

func (o *operator) config() rig.Config {
	legs := len(o.hosts)
	if o.replication != nil {
		legs = 1
	}
	service := rig.Service{
		Name: o.service, Ports: fmt.Sprint(o.store.port), ServerNames: o.names,
		Extra: fmt.Sprintf("protocol: %s\nstateful: %t\nlegs: %d\n%s", o.store.name, o.isStateful, legs, o.keys),
	}
	for _, h := range o.hosts {
		service.Servers = append(service.Servers, h.Name)
	}
	return rig.Config{Voters: o.voters, Spread: o.spread, Services: []rig.Service{service}, Extra: "log: {connections: abnormal}"}
}

// start starts the program of a server, and waits until it accepts logins.
func (o *operator) start(h *lab.Host) (err error) {
	if o.replication != nil && h != o.writable {
		o.programs[h], err = o.replication.startReplica(o.Ctx, h, o.writable)
	} else {
		o.programs[h], err = o.store.start(o.Ctx, h)
	}
	if err != nil {
		return err
	}
	return o.store.directly(o.Ctx, h, "a login", func(database) error { return nil })
}

// load gives a server the data of the service.
func (o *operator) load(h *lab.Host, dump string) {
	o.Must(o.store.directly(o.Ctx, h, "new data", func(db database) error { return db.load(dump) }))
	if o.newCopier != nil {
		o.copier.provision(h)
	}
}

// playRound carries out some random actions, and then repairs everything.
func (o *operator) playRound() {
	o.chooseClients()
	mustRenewConnections := o.getsNoBackups
	for range 2 + o.random.IntN(4) {
		a := pick(o.random, o.actions())
		if !a.renewsPromises {
			o.collect()
		}
		o.record("%s", a.name)
		o.counts["actions"]++
		a.do(o)
		if a.dropsSessions && o.hasNoData {
			mustRenewConnections = true
		}
		if o.random.IntN(2) == 0 { // otherwise idle connections stay idle
			o.collect()
		}
		o.audit()
	}
	o.collect()
	o.repair()
	if mustRenewConnections {
		o.killUnjoinable()
	}
	o.audit()
}

func (o *operator) record(format string, args ...any) {
	o.Logf("%s %s", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// chooseClients lets each client write, and then makes it busy or idle, or closes its connection.
func (o *operator) chooseClients() {
	moods := pick(o.random, [][]string{{"idle"}, {"idle"}, {"absent"}, {"idle", "busy"}, {"idle", "busy", "absent"}})
	o.record("the clients are %v", moods)
	for _, w := range o.writers {
		o.Until("a write", func() error { return w.write(0) })
		mood := pick(o.random, moods)
		w.isBusy.Store(mood == "busy")
		if mood == "absent" {
			w.hangUp()
		}
	}
}

// status returns the status of an active gateway, which becomes o.Gateway.
func (o *operator) status() (st admin.Status) {
	o.Helper()
	o.Until("an active gateway", func() (err error) {
		if o.spread != nil {
			o.chooseGateway()
		} else if o.voters != nil {
			o.Must(o.WaitActive(o.Ctx))
		}
		if st, err = o.Gateway.Admin.Status(o.Ctx); err == nil && (st.Starting || len(st.Servers) == 0) {
			return fmt.Errorf("%s is starting", st.Node)
		}
		return err
	})
	return st
}

// server returns the status of a host's server.
func (o *operator) server(h *lab.Host) status.Server {
	all := o.status().Servers
	return all[slices.IndexFunc(all, func(s status.Server) bool { return s.Address == h.Addr4().String() })]
}

func (o *operator) connections() []status.Connection {
	list, err := o.Gateway.Admin.Connections(o.Ctx, admin.ConnFilter{})
	o.Must(err)
	return list.Connections
}

// command runs a command at the active gateway. ok is false if it has refused or failed.
func (o *operator) command(format string, args ...any) (output string, ok bool) {
	o.status()
	line := fmt.Sprintf(format, args...)
	output, err := o.Gateway.Command(o.Ctx, strings.Fields(line)...)
	o.counts["commands"]++
	if err != nil {
		o.counts["refusals"]++
		output = err.Error()
	}
	o.record("$ sttcp %s\n%s", line, strings.TrimSpace(output))
	return output, err == nil
}

// promise records that some connections must survive what the operator does next.
func (o *operator) promise(connections []status.Connection, applies func(status.Connection) bool) {
	o.promised = nil
	for _, c := range connections {
		if applies(c) {
			o.promised = append(o.promised, c.Client)
		}
	}
	o.counts["promises cashed"]++
	o.counts["promised connections"] += len(o.promised)
}

func isProtected(c status.Connection) bool { return c.Protected }

// collect lets all clients write, and fails the test if a connection has ended in spite of a promise.
func (o *operator) collect() {
	o.Helper()
	if len(o.promised) == 0 {
		return
	}
	o.writeAll()
	o.clientResults.with(func() {
		for _, client := range o.promised {
			if err := o.clientResults.ended[client]; err != nil {
				o.Errorf("broken promise: the connection of %s has ended: %v", client, err)
			}
		}
	})
	o.promised = nil
}

// writeAll lets each client write once.
func (o *operator) writeAll() {
	var all sync.WaitGroup
	for _, w := range o.writers {
		all.Go(func() { _ = w.write(0) }) // the ledger has the error
	}
	all.Wait()
}

// audit fails the test if a running server lacks a confirmed write, and is still up after a while.
func (o *operator) audit() {
	o.Helper()
	ctx, cancel := context.WithTimeout(o.Ctx, 2*patientTimeout)
	defer cancel()
	for _, h := range o.hosts {
		err := lab.Until(ctx, "the confirmed writes at "+h.Name, func() error {
			if o.away[h] != nil || o.server(h).State != servers.Up {
				return nil
			}
			return o.checkHasWrites(h)
		})
		if err != nil {
			o.Fatalf("lost write: %v", err)
		}
	}
}

func (o *operator) checkHasWrites(h *lab.Host) error {
	db, err := o.store.connect(h, h.Addr4(), patientTimeout)
	if err != nil {
		return err
	}
	defer db.Close()
	return o.clientResults.checkHas(db)
}

func (o *operator) logCounts() {
	o.clientResults.with(func() { o.counts["confirmed writes"] = o.clientResults.writes })
	if o.newCopier != nil {
		o.counts["resyncs"] = o.countResyncs("server is back")
		o.counts["resyncs given up"] = o.countResyncs("giving up")
	}
	var text []string
	for _, what := range slices.Sorted(maps.Keys(o.counts)) {
		text = append(text, fmt.Sprintf("%s: %d", what, o.counts[what]))
	}
	o.Logf("%s; protected in %d of %d samples with healthy servers", strings.Join(text, "; "), o.watch.protected.Load(), o.watch.healthy.Load())
}

// checkUsefulness fails the test if the gateway has kept its promises by making none.
func (o *operator) checkUsefulness() {
	if protected, healthy := o.watch.protected.Load(), o.watch.healthy.Load(); 2*protected <= healthy && labtest.Full() {
		o.Errorf("the service was protected in only %d of %d samples with healthy servers", protected, healthy)
	}
	if incomplete, all := o.watch.incomplete.Load(), o.watch.all.Load(); 2*incomplete > all && labtest.Full() {
		o.Errorf("the status was incomplete in %d of %d samples", incomplete, all)
	}
}

// TestStandbyKnowsStaleFTPServer crashes the gateway right after it has confirmed uploads that one server has missed.
func TestStandbyKnowsStaleFTPServer(t *testing.T) {
	t.Parallel()
	o := newOperator(t, subject{name: "ftp", store: ftpStore}, []string{"g1", "g2", witnessHost}, nil)
	o.takeAway(o.hosts[1])
	o.writeAll()
	o.crashGateway()
	o.repair()
	o.audit()
}
