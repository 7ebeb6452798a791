package cluster

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/link"
	"sttcp/cluster/membership"
	"sttcp/cluster/role"
	"sttcp/configs"
	"sttcp/takeover/listen"
	"sttcp/takeover/replica"
)

// manyBatches is more than may wait on a stream.
const manyBatches = 6000

// crowded is a ConnTableSync with a long snapshot.
type crowded struct {
	standby
	read, rounds atomic.Int64 // batches of the snapshot; calls of Changes
	hasChange    atomic.Bool
}

func (*crowded) NextChange() <-chan struct{}      { return nil }
func (*crowded) Sessions(yield func([]byte) bool) { yield([]byte("sessions")) }

func (c *crowded) Changes(yield func([]byte) bool) {
	if c.rounds.Add(1); c.hasChange.Swap(false) {
		yield([]byte("change"))
	}
}

func (c *crowded) Snapshot(yield func([]byte) bool) {
	for batch := make([]byte, 16<<10); c.read.Load() < manyBatches && yield(batch); {
		c.read.Add(1)
	}
}

// slowNode handles an update only when the test takes it.
type slowNode struct {
	linkHandler
	updates chan *link.Update
}

func (n slowNode) HandleUpdate(_ string, update *link.Update) error {
	select {
	case n.updates <- update:
	case <-n.ctx.Done():
	}
	return nil
}

// openLink gives a member a link, and returns its address.
func openLink(t *testing.T, m *LocalNode, name string, events link.Handler) string {
	t.Helper()
	m.cfg.Node.Name, m.cfg.Cluster.SecretFile = name, filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(m.cfg.Cluster.SecretFile, []byte("5d1c0e7b9a3f48e2b6c47f0a91d83e25\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	credentials, err := link.ReadCredentials(m.cfg)
	if err != nil {
		t.Fatal(err)
	}
	options := link.Options{Self: name, Credentials: credentials, Timeout: time.Minute, Handler: events, Log: slog.New(slog.DiscardHandler)}
	m.link = link.New(options)
	listener, err := listen.TCP("127.0.0.1:0", nil)
	if err != nil {
		t.Fatal(err)
	}
	m.link.Serve(listener)
	return listener.Addr().String()
}

// A snapshot waits for a slow node. Changes pass it, and a barrier does not.
func TestSnapshotWaitsForSlowNode(t *testing.T) {
	t.Parallel()
	active, gateway, slow := newLinkHandler(t), &crowded{}, slowNode{newLinkHandler(t), make(chan *link.Update)}
	active.replication = gateway
	active.barrier++
	openLink(t, active.LocalNode, "g1", active)
	active.nodeUp(membership.Node{Name: "g2", Role: configs.RoleGateway, Link: openLink(t, slow.LocalNode, "g2", slow)})
	go active.sendUpdates()
	next := func() *link.Update {
		select {
		case update := <-slow.updates:
			return update
		case <-time.After(time.Minute):
			t.Fatal("the stream has stopped")
			return nil
		}
	}
	if next().GetStates() == nil {
		t.Fatal("the stream does not begin with the states")
	}
	for enough := gateway.rounds.Load() + manyBatches/snapshotBacklog; gateway.rounds.Load() < enough; time.Sleep(time.Millisecond) {
		if gateway.read.Load() > manyBatches/2 {
			t.Fatal("the gateway reads the snapshot although the node takes nothing")
		}
	}
	gateway.hasChange.Store(true)
	var order []string
	batches := 0
	for update := next(); update.GetBarrier() == nil; update = next() {
		switch batch := update.GetConnections(); {
		case update.GetSnapshotEnd() != nil:
			order = append(order, "end")
		case len(batch) < 100:
			order = append(order, string(batch))
		default:
			batches++
			order = append(order, "batches")
		}
	}
	want := []string{"batches", "change", "batches", "sessions", "end"}
	if order = slices.Compact(order); !slices.Equal(order, want) || batches != manyBatches {
		t.Errorf("before the barrier: %q with %d batches, want %q with %d", order, batches, want, manyBatches)
	}
}

// The first batch of a snapshot has the layout. So it must precede all changes, even if the stream has no room for more.
func TestSnapshotBeginsAtOnce(t *testing.T) {
	t.Parallel()
	active, slow := newLinkHandler(t), slowNode{newLinkHandler(t), make(chan *link.Update)}
	openLink(t, active.LocalNode, "g1", active)
	active.nodeUp(membership.Node{Name: "g2", Role: configs.RoleGateway, Link: openLink(t, slow.LocalNode, "g2", slow)})
	var to recipients
	for len(to) == 0 {
		<-active.unsent // the opening of the stream signals it
		to = active.nextRound(nil).snapshotTo
	}
	underWay := tableSnapshots{}
	defer underWay.stop()
	underWay.begin(to, &crowded{})
	to.sendConnections([]byte("change"))
	if first := <-slow.updates; string(first.GetConnections()) == "change" {
		t.Error("a change precedes the snapshot")
	}
}

// small is a ConnTableSync whose table has no room.
type small struct{ standby }

func (small) Apply(*replica.Batch) error { return replica.ErrNoRoom }

// A standby that has left out a connection keeps its stream, but is no longer in sync.
func TestSmallTableIsNotInSync(t *testing.T) {
	h := newLinkHandler(t)
	h.replication = small{}
	end := &link.Update{Kind: &link.Update_SnapshotEnd{}}
	for i, step := range []struct {
		update   *link.Update
		isSynced bool
	}{
		{statesUpdate(role.ShardReport{Active: true, Term: 3, Eligibility: election.Eligible}), false},
		{end, true},
		{&link.Update{Kind: &link.Update_Connections{Connections: replica.Append(nil, &replica.Batch{})}}, false},
		{end, false},
	} {
		if err := h.HandleUpdate("g2", step.update); err != nil {
			t.Fatal(err)
		}
		if got := h.elections[0].machine.State().Synced; got != step.isSynced {
			t.Errorf("after update %d: in sync is %v", i, got)
		}
	}
}
