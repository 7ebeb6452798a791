package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// summary returns the state of each server, with the number of its legs and of those where it is the primary.
func summary(p *Controller) string {
	var b strings.Builder
	for _, s := range reporterOf(p).Servers() {
		fmt.Fprintf(&b, "%s/%s %s %d/%d, ", s.Service, s.Name, s.State, s.Legs, s.Primaries)
	}
	return strings.TrimSuffix(b.String(), ", ")
}

// TestNameOfTwoHostsIsRefused checks that a command does not take out two machines that merely have the same name.
func TestNameOfTwoHostsIsRefused(t *testing.T) {
	p, _ := newFakeWith(t, strings.Replace(example, "name: d1", "name: s1", 1), t.TempDir())
	defer p.finish(t)
	before := summary(p)
	_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.MaintServer, Name: "s1", Confirmed: true})
	if !errors.Is(err, ops.ErrAmbiguous) || summary(p) != before {
		t.Errorf("the error is %v, and the servers are %s", err, summary(p))
	}
}

func TestOperations(t *testing.T) {
	dir := t.TempDir()
	p, k := newFake(t, dir)
	if got, want := summary(p), "web/s1 up 1/1, web/s2 up 1/0, mail/s1 up 0/0, mail/m2 up 0/0, db/d1 up 0/0, db/d2 up 0/0"; got != want {
		t.Errorf("servers %s, want %s", got, want)
	}
	if n := reporterOf(p).Services()[0]; n.Connections != 1 || n.ProtectedConnections != 1 || !n.Protected {
		t.Errorf("%d connections, %d protected: %s", n.Connections, n.ProtectedConnections, n.Unprotected)
	}
	operation := func(a servers.Action, name string, want error) {
		t.Helper()
		if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: a, Name: name}); !errors.Is(err, want) {
			t.Errorf("%s %s: %v, want %v", a, name, err, want)
		}
	}
	operation(servers.MaintServer, "s9", ops.ErrUnknown)
	operation(servers.FreezeService, "files", ops.ErrUnknown)
	k.events()
	operation(servers.MaintServer, "web/s1", nil)
	operation(servers.DrainServer, "m2", nil)
	web := p.services[0]
	if k.servers[web.Servers[0].ID] != conn.ServerOut || k.active[web.ID] != web.Servers[1].ID {
		t.Errorf("the kernel knows %v, active %v", k.servers, k.active)
	}
	if got := kinds(k.events()); !reflect.DeepEqual(got, []conn.CommandKind{conn.CommandRecheck}) {
		t.Errorf("the connection got %v", got)
	}
	if n := reporterOf(p).Services()[0]; n.ProtectedConnections != 0 || n.Protected || n.Help != "sttcp server ready web/s1" {
		t.Errorf("a service counts as protected though one of its servers is out: %+v", n)
	}

	operation(servers.ReadyServer, "web/s1", nil)
	if reporterOf(p).Services()[0].ProtectedConnections != 1 {
		t.Error("a connection does not count as protected when its server is back")
	}
	k.connections[0].Differs, k.connections[0].Disputed = true, true
	if reporterOf(p).Services()[0].ProtectedConnections != 1 {
		t.Error("a connection does not count as protected while the masks are applied")
	}
	k.connections[0].Unproven = time.Hour
	if reporterOf(p).Services()[0].ProtectedConnections != 0 {
		t.Error("a connection counts as protected though its verdict does not come")
	}
	k.connections[0].Disputed, k.connections[0].Unproven = false, 0
	if n := reporterOf(p).Services()[0]; n.ProtectedConnections != 0 {
		t.Error("a connection counts as protected though the responses differ")
	}
	if notes := strings.Join(notesOf(p), "\n"); !strings.Contains(notes, "new connections would survive, but 1 of 1 open ones would not") {
		t.Errorf("notes: %s", notes)
	}
	operation(servers.MaintServer, "web/s1", servers.ErrUnconfirmed)
	k.connections[0].Differs, k.connections[0].Legs[0].Up = false, false
	operation(servers.MaintServer, "web/s2", servers.ErrUnconfirmed)
	k.connections[0].Legs[0].Up = true
	operation(servers.MaintServer, "web/s1", nil)

	// The next daemon continues with the same admin states, primary and numbers.
	p.finish(t)
	after := next(t, dir, k)
	defer after.finish(t)
	if got, want := summary(after), "web/s1 in maintenance 1/1, web/s2 up 1/0, mail/s1 up 0/0, mail/m2 drained 0/0, db/d1 up 0/0, db/d2 up 0/0"; got != want {
		t.Errorf("servers of the next daemon: %s, want %s", got, want)
	}
	isKept := func(now, was catalog.Server) bool { return now.ID == was.ID && now.Novelty == catalog.Kept }
	if k.active[web.ID] != web.Servers[1].ID || !slices.EqualFunc(after.services[0].Servers, web.Servers, isKept) {
		t.Errorf("the kernel's active server is %d", k.active[web.ID])
	}
}

// TestDecisionsOfAnotherGateway checks that a server whose health checks fail only at the active gateway is up at a standby,
// unless the standby has never checked it.
func TestDecisionsOfAnotherGateway(t *testing.T) {
	dir := t.TempDir()
	fresh, k := newFake(t, dir)
	web := fresh.services[0]
	web.events.report(servers.HealthChanged{Service: web.Index, Server: 0, Reason: "no response"})
	fresh.loop.catchUp()
	decisions := fresh.Shard("front").Decisions()
	apply := func(standby *Controller, want servers.State) {
		t.Helper()
		if err := errors.Join(standby.Shard("front").SetStandby(true), standby.Shard("front").ApplyDecisions(decisions)); err != nil {
			t.Fatal(err)
		}
		if got := reporterOf(standby).Servers()[0]; got.State != want {
			t.Errorf("the server is %s, want %s, after the decisions %s", got.State, want, decisions)
		}
	}
	apply(fresh, servers.Down)
	web.events.report(servers.HealthChanged{Service: web.Index, Server: 0, Up: true})
	fresh.finish(t)
	informed := next(t, dir, k)
	defer informed.finish(t)
	apply(informed, servers.Up)
}

// TestStandbyWritesDecisions checks that a standby stores the active gateway's decisions. It needs them if it
// runs without the cluster later.
func TestStandbyWritesDecisions(t *testing.T) {
	p, _ := newFake(t, t.TempDir())
	defer p.finish(t)
	p.addCluster()
	p.Shard("front").groups = p.groups[2:] // only the stateful service
	<-p.decisions.unsaved
	err := errors.Join(p.Shard("front").SetStandby(true), p.Shard("front").ApplyDecisions(p.Shard("front").Decisions()))
	if err != nil || len(p.decisions.unsaved) == 0 {
		t.Errorf("no write was requested: %v", err)
	}
}

// TestStateful checks that draining a stateful server requires a confirmation and makes it stale, and that it
// returns after a freeze and a copy of its data.
func TestStateful(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	db := p.services[2]
	answer := func() { // sends successful health checks
		for i := range db.Servers {
			db.events.report(servers.CheckDone{Service: db.Index, Server: i, Began: time.Now(), Result: servers.Answered})
		}
	}
	settle := func(what string, done func() bool) {
		t.Helper()
		for deadline := time.Now().Add(10 * time.Second); !done(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s: not after 10 s; %s", what, summary(p))
			}
			answer()
		}
	}
	state := func(i int) servers.State { return groupOf(p.groups, db).State()[db.Index].States[i].State }
	if k.Active(db.ID) != datapath.NoServer {
		t.Error("a server is active before the disk knows that connections may be open")
	}
	defer runArchive(p)()
	settle("the first server is active", func() bool { return k.Active(db.ID) == db.Servers[0].ID })

	if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.DrainServer, Name: "d1"}); !errors.Is(err, servers.ErrUnconfirmed) || !strings.Contains(err.Error(), "will be stale") {
		t.Errorf("drain without a confirmation: %v", err)
	}
	done := make(chan error)
	go func() {
		_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.DrainServer, Name: "d1", Confirmed: true})
		if state(0) != servers.Stale {
			t.Errorf("after the operation to drain it, the server is %s", state(0))
		}
		done <- err
	}()
	settle("the other server is active", func() bool { return k.Active(db.ID) == db.Servers[1].ID })
	if err := <-done; err != nil || k.servers[db.Servers[0].ID] != conn.ServerOut {
		t.Errorf("drain: %v", err)
	}
	if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.ReadyServer, Name: "d1"}); !errors.Is(err, servers.ErrNotReady) {
		t.Errorf("ready without a copy of the data: %v", err)
	}
	if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.FreezeService, Name: "db"}); err != nil || !k.frozen[db.ID] {
		t.Errorf("freeze: %v", err)
	}
	go func() {
		_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.ReadyServer, Name: "d1", Copied: true})
		done <- err
	}()
	settle("the server is back", func() bool { return state(0) == servers.Up })
	if err := <-done; err != nil || k.frozen[db.ID] {
		t.Errorf("ready: %v", err)
	}

	// The servers differ while the operation still runs.
	differ := func(ops.Progress) {
		db.events.report(servers.ResponsesCompared{Service: db.Index, Place: "at byte 0", Delivered: true})
		p.loop.catchUp()
	}
	out, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.ReadyServer, Name: "d1", Progress: differ})
	if !out.Unfinished || !strings.Contains(fmt.Sprint(err), "d1 is diverged") || !strings.Contains(err.Error(), "at byte 0") {
		t.Errorf("ready of a server that is %s in the end: %+v, %v", state(0), out, err)
	}
	if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.FreezeService, Name: "db"}); err != nil {
		t.Errorf("freeze: %v", err)
	}
	_, err = p.Operations().Run(t.Context(), ops.Operation{Action: servers.ReadyServer, Name: "d1"})
	if !errors.Is(err, servers.ErrUnconfirmed) || !strings.Contains(err.Error(), "Service db is still frozen") {
		t.Errorf("refused ready during a freeze: %v", err)
	}
}

// answer passes a view with each server's first response to the daemon, as the data plane does.
func answer(p *Controller, service int, state conn.ProofState, a, b string) {
	const first = 100
	v := conn.CompareEvent{Slot: 7, Generation: 3, Service: p.services[service].ID, FirstResponse: first, EqualTo: first, Seq: first, ContiguousEnd: [2]uint32{first, first}, Proving: true}
	v.From, v.FirstRequest, v.Data = conn.Client, first, []byte("GET / HTTP/1.1\r\n\r\n")
	p.observer.OnCompare(&v)
	v.Delivered, v.Releasable = first+uint32(len(a)), first+uint32(len(a))
	for leg, text := range []string{a, b} {
		v.From, v.Data, v.ContiguousEnd[leg] = leg, []byte(text), first+uint32(len(text))
		if leg == 1 {
			v.State, v.Proving = state, state != conn.ProofDiverged
		}
		p.observer.OnCompare(&v)
	}
	p.observer.Flush()
}

func TestResponses(t *testing.T) {
	const response = "HTTP/1.1 200 OK\r\nDate: %s\r\nContent-Length: 9\r\n\r\n%s"
	p, k := newFake(t, t.TempDir())
	text := fmt.Sprintf(response, "Mon", "a")
	answer(p, 0, conn.ProofDisputed, text, fmt.Sprintf(response, "Tue", "a"))
	// The mask for Date applies only in the head, so the verdict ends there.
	verdicts := k.events()
	if end := 100 + uint32(len(text)-len("a")); len(verdicts) != 1 || verdicts[0].Kind != conn.CommandSame || verdicts[0].At != [2]uint32{end, end} {
		t.Errorf("a masked difference: the data plane was told %+v", verdicts)
	}
}

func TestCheckPort(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	at := netip.MustParseAddrPort(l.Addr().String())
	check := func(want ...conn.CommandKind) {
		t.Helper()
		p.observer.CheckPort(conn.PortCheck{Addr: at, Leg: 1})
		p.observer.CheckPort(conn.PortCheck{Addr: at, Leg: 1})
		var got []told
		for len(got) < len(want) && wait.Sleep(ctx, time.Millisecond) {
			got = append(got, k.events()...)
		}
		if !slices.Equal(kinds(got), want) || len(got) > 0 && got[0].Leg != 1 {
			t.Errorf("the data plane was told %+v, want %v", got, want)
		}
	}
	check(conn.CommandPortOpen, conn.CommandPortOpen)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	check(conn.CommandPortRefuses, conn.CommandPortRefuses)
}

// Two services can have different names for the same machine. Commands and notes use those of the service.
func TestNamesOfOneMachine(t *testing.T) {
	_, k := newFake(t, t.TempDir())
	p := start(t, strings.ReplaceAll(example, "10.9.0.2", "10.9.0.1"), t.TempDir(), k) // d1 is s1, d2 is s2
	web, db := p.services[0], p.services[2]
	if groupOf(p.groups, web) != groupOf(p.groups, db) {
		t.Fatal("the services do not share their servers")
	}
	if err := p.stateWriter.write(); err != nil {
		t.Fatal(err)
	}
	defer runArchive(p)()
	for _, name := range []string{"web/s1", "db/s1", "d1"} {
		_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.DrainServer, Name: name})
		switch {
		case name == "web/s1" && err != nil, name == "db/s1" && !errors.Is(err, ops.ErrUnknown),
			name == "d1" && (err == nil || strings.Contains(err.Error(), "s1")):
			t.Errorf("drain %s: %v", name, err)
		}
	}
	if got := summary(p); !strings.HasPrefix(got, "web/s1 drained") || !strings.Contains(got, "db/d1 up") {
		t.Error(got)
	}
	if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.ReadyServer, Name: "web/s1"}); err != nil {
		t.Error(err)
	}
	for _, n := range notesOf(p) {
		if strings.HasPrefix(n, "service db") && strings.Contains(n, "s1") {
			t.Error(n)
		}
	}
}

// A switchover can end the lease while decisions are on their way to the voters. That is no error.
func TestLeaseEndsDuringWrite(t *testing.T) {
	p, _ := newFake(t, t.TempDir())
	ends := false
	p.Shard("front").SetElection(fakeElection{store: func(context.Context, []byte) error {
		if ends {
			return errors.Join(errors.New("no lease"), p.Shard("front").SetLease(0))
		}
		return errors.New("no majority")
	}})
	if err := p.Shard("front").Lead(1, nil, true); err != nil {
		t.Fatal(err)
	}
	if err := p.stateWriter.write(); err == nil {
		t.Error("a write without a majority has succeeded")
	}
	ends = true
	if err := p.stateWriter.write(); err != nil {
		t.Error(err)
	}
}

// TestPrimaryChangesMakeOneLine lets a group's primary go back and forth, as when the checks of many services fail in turn.
func TestPrimaryChangesMakeOneLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newFake(t, t.TempDir())
		defer p.finish(t)
		var log strings.Builder
		p.loop.post(func() { p.primaries.log = slog.New(slog.NewTextHandler(&log, nil)) })
		web := p.services[0]
		for _, server := range []int{0, 1, 0} {
			web.events.report(servers.HealthChanged{Service: web.Index, Server: server, Reason: "no response"})
			web.events.report(servers.HealthChanged{Service: web.Index, Server: server, Up: true})
		}
		time.Sleep(2 * primaryLogDelay)
		p.loop.catchUp()
		const want = `"primary changed" services=[web] from=s1 to=s2 changes=3`
		if got := log.String(); strings.Count(got, "primary changed") != 1 || !strings.Contains(got, want) {
			t.Errorf("the log lacks one line with %s:\n%s", want, got)
		}
	})
}

// TestFTPDoesNotFailOverAlone checks that an operator's failover cannot make a server miss uploads.
func TestFTPDoesNotFailOverAlone(t *testing.T) {
	prev, k := newFake(t, t.TempDir())
	prev.finish(t)
	p := start(t, strings.Replace(example, "ports: [80]", "ports: [21]", 1), t.TempDir(), k)
	defer p.finish(t)
	k.connections[0].Service = p.services[0].ID
	k.events()
	_, err := p.Operations().FailOver(t.Context(), status.ConnectionID(k.connections[0].ID))
	if sent := k.events(); err == nil || !strings.Contains(err.Error(), "uploads") || len(sent) > 0 {
		t.Errorf("got %v, and the data plane %v", err, sent)
	}
}

// In a cluster, the former daemon's lease must not let clients write past a server that an edit has removed, because the voters
// do not know of that yet.
func TestRemovalEndsLease(t *testing.T) {
	dir := t.TempDir()
	p, k := newFake(t, dir)
	for _, step := range []struct {
		backup    string
		endsLease bool
	}{{"10.9.0.22", false}, {"10.9.0.23", true}, {"10.9.0.23", false}} {
		p.finish(t)
		p = start(t, strings.Replace(example, "10.9.0.22", step.backup, 1), dir, k)
		p.addCluster()
		k.lostLeases = nil
		if err := p.loop.call(p.configurePlane); err != nil {
			t.Fatal(err)
		}
		if got := len(k.lostLeases) > 0; got != step.endsLease {
			t.Errorf("with the backup %s, these services have lost their lease: %v", step.backup, k.lostLeases)
		}
	}
}
