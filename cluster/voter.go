package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sttcp/cluster/lease"
	"sttcp/configs"
	"sttcp/takeover/statefile"
)

func votesPath(node configs.Node) string { return filepath.Join(node.StateDir, "votes") }

// RemoveVotes deletes the voter's file of a node that now runs without a cluster. The decisions in that file become outdated,
// and must not come back if the node joins a cluster again.
func RemoveVotes(node configs.Node) error { return os.RemoveAll(votesPath(node)) }

// CheckDisk returns an error if a daemon could not open this node's votes for writing.
func CheckDisk(node configs.Node) error { return statefile.CheckWritable(votesPath(node)) }

// DiskProblem returns why this node cannot write its votes, or nil.
func (l *LocalNode) DiskProblem() error { return l.votes.disk.Problem() }

// readVotes returns the record on a node's disk and changes nothing.
func readVotes(node configs.Node) (record lease.VoterState, err error) {
	content, err := statefile.Read(votesPath(node), statefile.DefaultSize)
	if len(content) > 0 {
		err = json.Unmarshal(content, &record)
	}
	if err == nil {
		return record, nil
	}
	const remedy = "stop this node and remove the file; the active gateway will write the votes again"
	return record, fmt.Errorf("read the votes in %s: %w: %s", votesPath(node), err, remedy)
}

// persistentVoter is this node's lease.Voter with its file. All writes happen in run, so voting never blocks on the disk.
type persistentVoter struct {
	cfg   *configs.Config
	log   *slog.Logger
	reply func(node string, a lease.Reply)
	voted chan struct{}   // wakes run
	file  *statefile.File // nil until open; a cluster without leases needs no file
	disk  statefile.DiskHealth

	mu    sync.Mutex
	voter *lease.Voter // guarded by mu
}

// newPersistentVoter returns a voter that continues from the node's disk, and passes its replies to reply.
func newPersistentVoter(cfg *configs.Config, log *slog.Logger, reply func(node string, a lease.Reply)) (*persistentVoter, error) {
	record, err := readVotes(cfg.Node)
	if err != nil {
		return nil, err
	}
	voter := lease.NewVoter(cfg.Cluster.Voters, record, now().UnixNano())
	v := &persistentVoter{cfg: cfg, log: log, reply: reply, voted: make(chan struct{}, 1), voter: voter}
	if slices.ContainsFunc(cfg.Shards(), (*configs.Shard).NeedsLease) { // create the file now; the disk may be full later
		err = v.open()
	}
	return v, err
}

// vote handles a request from any node, including this one.
func (v *persistentVoter) vote(node string, r lease.Request) {
	v.mu.Lock()
	a, hasReply := v.voter.Vote(now().UnixNano(), node, r)
	v.mu.Unlock()
	signal(v.voted)
	if hasReply {
		v.reply(node, a)
	}
}

// run keeps the file up to date until ctx ends. It repeats a failed write at each heartbeat and logs the first failure.
func (v *persistentVoter) run(ctx context.Context) {
	probes := time.NewTicker(statefile.ProbeInterval)
	defer probes.Stop()
	for isFailing := false; ctx.Err() == nil; {
		err := v.save()
		if err != nil && !isFailing {
			v.log.Error("vote failed", "error", err, "consequence", "this node cannot vote on takeovers or decisions until its disk works again")
		}
		isFailing = err != nil
		voted, retry := v.voted, (<-chan time.Time)(nil)
		if isFailing {
			voted, retry = nil, time.After(v.cfg.Cluster.Timing.Heartbeat)
		}
		select {
		case <-ctx.Done():
		case <-voted:
		case <-retry:
		case <-probes.C:
			v.disk.Probe(votesPath(v.cfg.Node))
		}
	}
}

// save writes the voter's record if it has changed, and sends the replies that were waiting for the write.
func (v *persistentVoter) save() error {
	v.mu.Lock()
	record, isNeeded := v.voter.BeginWrite()
	v.mu.Unlock()
	if !isNeeded {
		return nil
	}
	if err := v.disk.Track(func() error { return v.write(record) }); err != nil {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.voter.FailWrite()
		return err
	}
	v.mu.Lock()
	byNode := v.voter.EndWrite()
	v.mu.Unlock()
	for node, replies := range byNode {
		for _, a := range replies {
			v.reply(node, a)
		}
	}
	return nil
}

func (v *persistentVoter) write(record lease.VoterState) error {
	content, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := v.open(); err != nil {
		return err
	}
	return v.file.Write(content)
}

// open opens or creates the file, unless it is already open.
func (v *persistentVoter) open() (err error) {
	if v.file == nil {
		v.file, err = statefile.Open(votesPath(v.cfg.Node))
	}
	return err
}

// close closes the file, after run has ended.
func (v *persistentVoter) close() error {
	if v.file == nil {
		return nil
	}
	return v.file.Close()
}
