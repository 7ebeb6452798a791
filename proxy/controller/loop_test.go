package controller

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// The tests of this file run in a bubble of synctest, which fails at once if all goroutines wait for each other.

func TestLeasePathDoesNotWaitForTheLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newFake(t, t.TempDir())
		defer p.finish(t)
		release := make(chan struct{})
		defer close(release)
		p.loop.post(func() { <-release })
		err := errors.Join(p.Shard("front").SetStandby(false), p.Shard("front").SetLease(1), p.Shard("front").SetLease(0))
		if _, others := p.Shard("front").Unreached(); err != nil || !others || len(p.Shard("front").Decisions()) == 0 {
			t.Errorf("error %v, reaches servers: %v, decisions %q", err, others, p.Shard("front").Decisions())
		}
	})
}

// fakeElection is an Election without other gateways.
type fakeElection struct {
	store func(ctx context.Context, decisions []byte) error
	wake  func()
}

func (e fakeElection) Store(ctx context.Context, decisions []byte) error {
	return e.store(ctx, decisions)
}
func (fakeElection) IsReachedElsewhere(string) bool { return false }
func (fakeElection) Active() string                 { return "" }
func (e fakeElection) Wake()                        { e.wake() }

func TestStatusDoesNotWaitForTheLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newFake(t, t.TempDir())
		defer p.finish(t)
		blocked := make(chan struct{})
		defer close(blocked)
		p.loop.post(func() { <-blocked })
		r := p.Reporter()
		if !r.Services()[0].Protected || len(r.Servers()) == 0 || len(r.Findings()) == 0 || len(slices.Collect(r.Connections)) != 1 {
			t.Errorf("services %+v, findings %+v", r.Services(), r.Findings())
		}
	})
}

// The published state of an idle service must change when its last difference no longer counts.
func TestDifferencesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newFake(t, t.TempDir())
		defer p.finish(t)
		for _, isProtected := range []bool{false, false, true} {
			if !isProtected {
				p.services[0].events.report(servers.ResponsesCompared{Place: "byte 7"})
			}
			time.Sleep(6 * time.Minute)
			if got := reporterOf(p).Services()[0]; got.Protected != isProtected {
				t.Errorf("want protected %t: %+v", isProtected, got)
			}
		}
	})
}

// A sweep asks the loop for the state. Close waits for the sweep, so the sweep must not wait for Close.
func TestEndOfLoopDoesNotWaitForItsCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoop()
		l.start(l.run)
		l.start(func(ctx context.Context) {
			<-ctx.Done()
			synctest.Wait()
			l.catchUp()
		})
		l.end()
	})
}

// newLeader returns a Controller that has the lease. Its write of the first decisions waits for the voters until
// finishWrite is called.
func newLeader(t *testing.T) (p *Controller, k *fakeKernel, finishWrite func()) {
	p, k = newFake(t, t.TempDir())
	voters, written := make(chan struct{}), make(chan error)
	p.addCluster()
	p.Shard("front").SetElection(fakeElection{store: func(context.Context, []byte) error { <-voters; return nil }})
	if err := p.Shard("front").Lead(1, nil, true); err != nil {
		t.Fatal(err)
	}
	go func() { written <- p.stateWriter.write() }()
	synctest.Wait()
	return p, k, func() {
		close(voters)
		if err := <-written; err != nil {
			t.Error(err)
		}
		p.loop.catchUp()
	}
}

func TestLoopDoesNotWaitForVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, finishWrite := newLeader(t)
		defer p.finish(t)
		defer finishWrite()
		p.services[0].events.report(servers.HealthChanged{Server: 1, Reason: "no response"})
		if got := reporterOf(p).Servers()[1].State; got != servers.Down {
			t.Errorf("the server is %s", got)
		}
	})
}

// The next holder of the lease continues from what the voters have, so a command must not succeed before they have it.
func TestCommandAwaitsTheVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, finishWrite := newLeader(t)
		defer p.finish(t)
		done := make(chan error)
		go func() {
			_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.ThawService, Name: "db"})
			done <- err
		}()
		time.Sleep(votersTimeout / 2)
		if err := p.Shard("front").SetLease(0); err != nil {
			t.Fatal(err)
		}
		finishWrite()
		if err := <-done; !errors.Is(err, ops.ErrReplaced) {
			t.Errorf("thaw: %v", err)
		}
	})
}

// A command right after a reload or takeover meets the write of the first decisions.
func TestCommandAwaitsEarlierDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, finishWrite := newLeader(t)
		defer p.finish(t)
		done := make(chan error)
		go func() {
			_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.MaintServer, Name: "d2", Confirmed: true})
			done <- err
		}()
		time.Sleep(votersTimeout / 2)
		finishWrite()
		if err := <-done; errors.Is(err, servers.ErrStoring) {
			t.Error(err)
		}
	})
}

// The decisions of a new lease can have the same number as those of the former one. They must not count as stored
// when the write of the former ones ends.
func TestWriteOfPrevLeaseDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, finishWrite := newLeader(t)
		defer p.finish(t)
		if err := errors.Join(p.Shard("front").SetLease(0), p.Shard("front").Lead(2, nil, true)); err != nil {
			t.Fatal(err)
		}
		finishWrite()
		if got := groupOf(p.groups, p.services[2]).machine.Decisions().Ballot; got == 2 {
			t.Error("the decisions of ballot 2 are in force, but were never written")
		}
	})
}

// After a takeover, the decisions must name the successor's table. A daemon that is not in sync, as after a slow reload, may then trust
// the backups only if it has that table.
func TestSuccessorNamesItsTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, k, finishWrite := newLeader(t)
		defer p.finish(t)
		finishWrite()
		front := p.Shard("front")
		ofOther, stored := bytes.ReplaceAll(front.Decisions(), []byte(`"plane":"`), []byte(`"plane":"other `)), []byte(nil)
		front.SetElection(fakeElection{store: func(_ context.Context, decisions []byte) error { stored = decisions; return nil }})
		p.stateWriter.writeLast()
		keepsBackup := func(ballot uint64, decisions []byte, inSync bool) bool {
			stored = nil
			if err := errors.Join(front.SetLease(0), front.Lead(ballot, decisions, inSync)); err != nil {
				t.Fatal(err)
			}
			p.stateWriter.writeLast()
			synctest.Wait()
			backup := groupOf(p.groups, p.services[2]).machine.Decisions().Servers[1]
			return backup.Missed == nil && backup.Stale == nil
		}
		if !keepsBackup(2, ofOther, true) || !bytes.Contains(stored, []byte(`"plane":"`+k.Table())) {
			t.Fatalf("after a takeover in sync, the voters have %s", stored)
		}
		if !keepsBackup(3, stored, false) {
			t.Error("the gateway distrusts its own table")
		}
		if keepsBackup(4, ofOther, false) {
			t.Error("the gateway trusts the backup without the connections")
		}
	})
}

// pausedKernel calls a function in the middle of Lead, which asks for the table's name.
type pausedKernel struct {
	fullDataplane
	duringLead func()
}

func (k pausedKernel) Table() string {
	k.duringLead()
	return k.fullDataplane.Table()
}

// A standby's write can still be in progress when it gets the lease. It must not give the voters the standby's decisions,
// because those of the voters may be newer.
func TestVotersDoNotGetDecisionsOfStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, k := newFake(t, t.TempDir())
		defer p.finish(t)
		p.addCluster()
		ofStandby := p.Shard("front").Decisions()
		p.Shard("front").SetElection(fakeElection{store: func(_ context.Context, decisions []byte) error {
			if bytes.Equal(decisions, ofStandby) {
				t.Error("the voters get the decisions from before the lease")
			}
			return nil
		}})
		written := make(chan error, 1)
		p.groups[2].plane = pausedKernel{k, func() {
			go func() { written <- p.stateWriter.storeAtVoters(p.services[2].firstShard) }()
			synctest.Wait()
		}}
		if err := errors.Join(p.Shard("front").Lead(1, nil, true), <-written); err != nil {
			t.Fatal(err)
		}
	})
}

// The observer handles the data plane's last events while Detach waits for it. The next daemon must know what follows from them.
func TestDetachWritesLastDecisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		p, k := newFake(t, dir)
		p.tasks.start(p.stateWriter.run)
		p.tasks.start(func(ctx context.Context) {
			<-ctx.Done()
			p.services[2].events.report(servers.ResponsesCompared{Place: "byte 7", Delivered: true})
		})
		synctest.Wait()
		p.Detach()
		p.loop.end()
		if err := p.decisions.file.Close(); err != nil {
			t.Fatal(err)
		}
		after := next(t, dir, k)
		defer after.finish(t)
		if backup := groupOf(after.groups, after.services[2]).machine.Decisions().Servers[1]; backup.Diverged == nil {
			t.Errorf("the next daemon trusts the backup: %+v", backup)
		}
	})
}

func TestOperationAfterCloseFails(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	p.finish(t)
	_, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.MaintServer, Name: "web/s1", Confirmed: true})
	if !errors.Is(err, errClosed) || k.servers[p.services[0].Servers[0].ID] != conn.ServerUp {
		t.Errorf("error %v, servers %v", err, k.servers)
	}
}
