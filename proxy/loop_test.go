package proxy

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"sttcp/configs"
	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// The tests of this file run in a bubble of synctest, which fails at once if all goroutines wait for each other.

func TestLeasePathDoesNotWaitForTheLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newFake(t, t.TempDir())
		defer p.finish(t)
		release := make(chan struct{})
		defer close(release)
		p.post(func() { <-release })
		err := errors.Join(p.SetStandby("front", false), p.SetLease("front", 1), p.SetLease("front", 0))
		if _, others := p.Unreached("front"); err != nil || !others || len(p.Decisions("front")) == 0 {
			t.Errorf("error %v, reaches servers: %v, decisions %q", err, others, p.Decisions("front"))
		}
	})
}

// newLeader returns a Controller that has the lease. Its write of the first decisions waits for the voters until
// finishWrite is called.
func newLeader(t *testing.T) (p *Controller, k *fakeKernel, finishWrite func()) {
	p, k = newFake(t, t.TempDir())
	voters, written := make(chan struct{}), make(chan error)
	p.cfg.Cluster = &configs.Cluster{}
	p.SetCluster(Cluster{Store: func(context.Context, string, []byte) error { <-voters; return nil }})
	if err := p.Lead("front", 1, nil, true); err != nil {
		t.Fatal(err)
	}
	go func() { written <- p.writeDecisions() }()
	synctest.Wait()
	return p, k, func() {
		close(voters)
		if err := <-written; err != nil {
			t.Error(err)
		}
		p.catchUp()
	}
}

func TestLoopDoesNotWaitForVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, finishWrite := newLeader(t)
		defer p.finish(t)
		defer finishWrite()
		p.report(p.services[0].group, servers.Health{Server: 1, Reason: "no answer"})
		if got := p.Servers()[1].State; got != servers.Down {
			t.Errorf("the server is %s", got)
		}
	})
}

// The decisions of a new lease can have the same number as those of the former one. They must not count as stored
// when the write of the former ones ends.
func TestWriteOfFormerLeaseDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _, finishWrite := newLeader(t)
		defer p.finish(t)
		if err := errors.Join(p.SetLease("front", 0), p.Lead("front", 2, nil, true)); err != nil {
			t.Fatal(err)
		}
		finishWrite()
		if got := p.services[2].group.state.Decisions().Ballot; got == 2 {
			t.Error("the decisions of ballot 2 are in force, but were never written")
		}
	})
}

func TestOrderAfterCloseFails(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	p.finish(t)
	_, err := p.Order(t.Context(), servers.MaintServer, "web/s1", true)
	if !errors.Is(err, errClosed) || k.servers[p.services[0].Servers[0].ID] != datapath.ServerUp {
		t.Errorf("error %v, servers %v", err, k.servers)
	}
}
