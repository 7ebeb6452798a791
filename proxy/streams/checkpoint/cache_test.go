package checkpoint

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

const service = 4

var first = [2]uint32{1<<32 - 3, 77}

// table is a data plane in which each slot has an open connection that needs no leg, until it has ended.
type table struct {
	join.DataPlane
	ended map[uint32]bool
}

func (t table) Find(slot uint32, numbers [2]uint32) (conn.ID, conn.ServiceShard, bool) {
	return conn.ID{Slot: slot}, service, numbers == first && !t.ended[slot]
}

func (table) Progress(conn.ID) (conn.StreamState, bool) { return conn.StreamState{}, true }
func (table) SendCommand(conn.ID, conn.Command) error   { return nil }

// gateway has a joiner for a service that replays every request.
type gateway struct {
	*testing.T
	*Cache
	joiner *join.Joiner
	table  table
	sent   map[uint32][2]uint32 // bytes of each stream, by slot
	now    time.Time
}

func newGateway(t *testing.T, memory, journalLimit int) *gateway {
	g := &gateway{T: t, table: table{ended: map[uint32]bool{}}, sent: map[uint32][2]uint32{}, now: time.Now()}
	rules := session.NewConfig(&configs.Service{Session: configs.Session{
		Replay: configs.ReplayLogin, Framing: configs.FramingLines, Keep: []*regexp.Regexp{regexp.MustCompile(".")}, Limit: journalLimit,
	}})
	budget := &join.MemoryBudget{Limit: memory}
	g.joiner = join.New(join.Config{
		Plane: g.table, Services: []*catalog.Service{{ID: service, Session: rules, Config: &configs.Service{Legs: 2}}},
		Budget: budget, TracksChanges: true,
	})
	g.Cache = NewCache(g.joiner, g.table, budget)
	return g
}

// newPair returns an active gateway and a standby.
func newPair(t *testing.T) (active, standby *gateway) {
	active, standby = newGateway(t, 8<<20, 4<<20), newGateway(t, 8<<20, 4<<20)
	active.serve()
	return active, standby
}

func (g *gateway) serve() {
	g.Helper()
	g.joiner.SetStandby(service, false)
	if err := g.Serve(service); err != nil {
		g.Fatal(err)
	}
}

// exchange puts a text into a connection's journal. A long text takes several requests.
func (g *gateway) exchange(slot uint32, text string) {
	for line := range slices.Chunk([]byte(text), 2000) {
		g.tap(slot, fmt.Sprintf("%d %s\n", g.sent[slot][0], line)) // numbered, because the journal omits a repetition
	}
}

// tap taps a request and its response.
func (g *gateway) tap(slot uint32, request string) {
	sent := g.sent[slot]
	for d, data := range []string{request, "OK\n"} {
		next := [2]uint32{first[0] + sent[0], first[1] + sent[1]}
		g.joiner.Tap(&conn.Tap{
			Slot: slot, Service: service, Kind: []conn.TapKind{conn.TapRequest, conn.TapResponse}[d],
			Seq: next[d], Data: []byte(data), First: first, Acked: next,
		})
		sent[d] += uint32(len(data))
	}
	g.sent[slot] = sent
}

func (g *gateway) apply(encoded []byte) bool {
	batch, err := new(replica.Reader).Decode(encoded)
	if err != nil {
		g.Fatal(err)
	}
	g.Apply(batch)
	return true
}

// sendChanges lets changesEvery pass.
func (g *gateway) sendChanges(to *gateway) {
	g.now = g.now.Add(changesEvery)
	g.Changes(g.now, to.apply)
}

func (g *gateway) wantKept(want int) {
	g.Helper()
	if got, _ := g.Count(service); got != want {
		g.Fatalf("%d checkpoints, want %d", got, want)
	}
}

// wantObstacle checks that a connection is followed, and has an obstacle with these words, or none.
func (g *gateway) wantObstacle(slot uint32, words string) {
	g.Helper()
	report, isFollowed := g.joiner.Report(conn.ID{Slot: slot})
	if got := string(report.Obstacle); !isFollowed || !strings.Contains(got, words) || words == "" && got != "" {
		g.Fatalf("slot %d: followed: %v, obstacle %q, want %q", slot, isFollowed, got, words)
	}
}

func TestOnlyRestingConnectionsGetCheckpoints(t *testing.T) {
	active, standby := newPair(t)
	active.exchange(1, "rests")
	for range 5 {
		active.exchange(2, "is busy")
		active.sendChanges(standby)
	}
	standby.wantKept(1)
	active.joiner.Ended(conn.ID{Slot: 1})
	active.joiner.Ended(conn.ID{Slot: 2})
	active.sendChanges(standby)
	standby.wantKept(0)
	if active.budget.Used() != 0 || standby.budget.Used() != 0 {
		t.Errorf("%d and %d bytes are still in use", active.budget.Used(), standby.budget.Used())
	}
}

// A later build may add a variable to a checkpoint, and a field to a batch. The stash has the same batches.
func TestCheckpointOfLaterBuild(t *testing.T) {
	active, standby := newPair(t)
	active.exchange(1, "login")
	w := batchWriter{yield: func(batch []byte) bool {
		return standby.apply(protowire.AppendVarint(protowire.AppendTag(batch, 99, protowire.VarintType), 1))
	}}
	active.joiner.Export(service, func(checkpoint join.Checkpoint) {
		checkpoint.State = append(checkpoint.State, 7)
		w.add(checkpoint)
	})
	w.flush()
	standby.serve()
	standby.wantObstacle(1, "")
}

func TestRateIsLimited(t *testing.T) {
	active, standby := newPair(t)
	for slot := range uint32(maxChanges + 1) {
		active.exchange(slot, "login")
	}
	active.sendChanges(standby)
	active.sendChanges(standby)
	active.Changes(active.now.Add(changesEvery/2), standby.apply)
	standby.wantKept(maxChanges)
	active.sendChanges(standby)
	standby.wantKept(maxChanges + 1)
}

func TestOldCheckpointShowsGap(t *testing.T) {
	active, standby := newPair(t)
	active.exchange(1, "login")
	active.exchange(2, "login")
	active.Snapshot(standby.apply)
	active.exchange(2, "cd /")
	standby.serve()
	standby.sent = active.sent
	standby.exchange(1, "ls")
	standby.exchange(2, "ls")
	standby.wantObstacle(1, "")
	standby.wantObstacle(2, "missed")
}

// A journal that is longer than a batch goes to a standby, to its next daemon, to that one's joiner, and back to its keeper.
func TestLongJournalStaysExact(t *testing.T) {
	active, standby := newPair(t)
	active.exchange(1, strings.Repeat("0123456789", replica.MaxBatchSize/8))
	active.Snapshot(standby.apply)
	next := newGateway(t, 8<<20, 4<<20)
	for _, batch := range standby.All() {
		next.apply(batch)
	}
	next.serve()
	next.wantObstacle(1, "")
	next.StandBy(service, func() { next.joiner.SetStandby(service, true) })
	next.wantKept(1)
	if !bytes.Equal(bytes.Join(next.All(), nil), bytes.Join(active.All(), nil)) {
		t.Error("the session has changed on its way")
	}
}

func TestIncompleteCheckpointIsDropped(t *testing.T) {
	active, standby := newPair(t)
	active.exchange(1, strings.Repeat("x", 2*batchSize))
	standby.apply(active.All()[0])
	standby.serve()
	if _, isFollowed := standby.joiner.Report(conn.ID{Slot: 1}); isFollowed || standby.budget.Used() != 0 {
		t.Errorf("followed: %v; %d bytes are in use", isFollowed, standby.budget.Used())
	}
}

func TestSnapshotRemovesEndedConnections(t *testing.T) {
	active, standby := newPair(t)
	active.exchange(1, "login")
	active.Snapshot(standby.apply)
	standby.wantKept(1)
	active.joiner.Ended(conn.ID{Slot: 1})
	standby.table.ended[1] = true
	active.Snapshot(standby.apply)
	standby.wantKept(0)
}

func TestBudget(t *testing.T) {
	active, standby := newGateway(t, 50_000, 1<<20), newGateway(t, 10_000, 1<<20)
	active.serve()
	active.exchange(1, strings.Repeat("x", 20_000))
	active.exchange(2, strings.Repeat("x", 40_000))
	active.exchange(3, "short")
	active.wantObstacle(1, "")
	active.wantObstacle(2, "node.session_memory")
	active.wantObstacle(3, "")
	active.Snapshot(standby.apply)
	standby.wantKept(2)
	standby.serve()
	standby.wantObstacle(2, "node.session_memory")
	standby.wantObstacle(3, "")
}

// TestLargestBudget fills the largest node.session_memory, and passes the sessions to a standby.
func TestLargestBudget(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs 2 GiB; set STTCP_FULL=1")
	}
	const memory, size = 512 << 20, 60_000
	const tooMany = memory/size + 1
	active, standby := newGateway(t, memory, 1<<20), newGateway(t, memory, 1<<20)
	active.serve()
	request := strings.Repeat("x", size)
	for slot := range uint32(tooMany) {
		active.exchange(slot+1, request)
	}
	active.Snapshot(standby.apply)
	standby.serve()
	kept := 0
	for slot := uint32(1); slot <= tooMany; slot++ { // all sessions are equally large, so any of them may have been dropped
		if report, _ := active.joiner.Report(conn.ID{Slot: slot}); report.Obstacle != "" {
			active.wantObstacle(slot, "node.session_memory")
			continue
		}
		standby.wantObstacle(slot, "")
		kept++
	}
	if kept == tooMany || kept < tooMany*3/4 { // the budget also counts buffers
		t.Errorf("%d of %d sessions were kept, want most but not all", kept, tooMany)
	}
}

func TestOtherSessionKeys(t *testing.T) {
	active, standby := newGateway(t, 1<<20, 4096), newGateway(t, 1<<20, 8192)
	active.serve()
	active.exchange(1, "login")
	active.Snapshot(standby.apply)
	if err := standby.Serve(service); err == nil {
		t.Error("the standby has accepted a session with other keys")
	}
	standby.wantObstacle(1, "keys")
}

// FuzzApply checks that no batch makes a gateway panic or exceed its budget, also when it continues the sessions.
func FuzzApply(f *testing.F) {
	const memory = 1 << 16
	seed := newGateway(nil, memory, 4096)
	seed.exchange(1, "login")
	seed.Export([]conn.ServiceShard{service}, func(batch []byte) bool {
		f.Add(batch)
		return true
	})
	f.Fuzz(func(t *testing.T, encoded []byte) {
		batch, err := new(replica.Reader).Decode(encoded)
		if err != nil {
			return
		}
		g := newGateway(t, memory, 4096)
		g.Apply(batch)
		if g.budget.Used() > memory {
			t.Errorf("%d bytes are in use", g.budget.Used())
		}
		_ = g.Serve(service)
		g.exchange(1, "ls")
	})
}
