package controller

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/takeover/statefile"
)

// decisionsFile is the file that stores the decisions about all servers. The state writer writes it.
type decisionsFile struct {
	file       *statefile.File
	path       string
	disk       statefile.DiskHealth
	unsaved    chan struct{} // signals the state writer that there are decisions to write
	isWriteDue atomic.Bool   // see writeLater

	// These do not change after read.
	inherited servers.PersistentState // everything that the previous daemon stored
	outside   servers.PersistentState // the part that is not covered by the configuration
	lazyDelay time.Duration           // of writeLater
}

// decisionsSize is the minimum size of a slot in the decisions file, in bytes. See stateWriter.reserve.
const decisionsSize = 1 << 20

// openDecisions opens the decisions file.
func openDecisions(node configs.Node) (*decisionsFile, error) {
	file, err := statefile.OpenSized(decisionsPath(node), decisionsSize)
	if err != nil {
		return nil, withRemedy(err)
	}
	if err := file.Sync(); err != nil { // a decision takes effect only when it is on disk
		return nil, errors.Join(err, file.Close())
	}
	return &decisionsFile{file: file, path: decisionsPath(node), unsaved: make(chan struct{}, 1)}, nil
}

func decisionsPath(node configs.Node) string { return filepath.Join(node.StateDir, "servers") }

const unreadableRemedy = "check which servers have the same data, and remove the file; all servers will then be considered in sync"

// withRemedy adds the remedy to an error from the decisions file if the file is damaged.
func withRemedy(err error) error {
	if errors.Is(err, statefile.ErrDamaged) {
		return fmt.Errorf("%w: %s", err, unreadableRemedy)
	}
	return err
}

func decodeDecisions(node configs.Node, content []byte) (servers.PersistentState, error) {
	m, err := servers.Decode(content)
	if err == nil && hasOtherFormat(content) {
		err = errors.New("the decisions have an unknown format")
	}
	if err != nil {
		return m, fmt.Errorf("read %s: %w: %s", decisionsPath(node), err, unreadableRemedy)
	}
	return m, nil
}

// hasOtherFormat reports whether stored JSON is missing the key that servers.PersistentState always has. Decode skips unknown keys, so such
// a file would read as if no server were stale.
func hasOtherFormat(content []byte) bool {
	var keys map[string]json.RawMessage
	return json.Unmarshal(content, &keys) == nil && keys["groups"] == nil
}

// read reads what the previous daemon stored.
func (f *decisionsFile) read(node configs.Node, configured []*catalog.Service) error {
	m, err := decodeDecisions(node, f.file.Content())
	if err != nil {
		return err
	}
	f.inherited = m
	f.outside = m.Outside(configured)
	return nil
}

// writeSoon makes the state writer write the newest decisions.
func (f *decisionsFile) writeSoon() { wake(f.unsaved) }

// writeLater is writeSoon for decisions that nothing waits for. A write encodes all groups, so it must not follow each change when a
// machine of many groups fails.
func (f *decisionsFile) writeLater() {
	if !f.isWriteDue.Swap(true) {
		time.AfterFunc(f.lazyDelay, f.writeIfDue)
	}
}

// writeIfDue ends the delay of writeLater.
func (f *decisionsFile) writeIfDue() {
	if f.isWriteDue.Swap(false) {
		f.writeSoon()
	}
}

// groupState holds the decisions of one group. The loop owns it.
type groupState struct {
	catalog  catalog.Group
	file     *decisionsFile
	newest   *servers.Decisions // may not be on disk yet; never changed, only replaced
	unstored decisionsVersion   // the version that contains the last command; zero once it is stored
}

// decisionsVersion identifies a set of decisions. Each state machine numbers its own decisions, and a group's machine can be replaced.
type decisionsVersion struct {
	machine *servers.Group
	number  uint64
}

// memory returns the newest decisions in the form in which gateways store and exchange them.
func (s *groupState) memory() servers.PersistentState {
	return servers.PersistentState{Groups: []servers.Decisions{*s.newest}}
}

// restore extracts the group's decisions from m, which may come from another gateway. That gateway's configuration may be missing a service
// or a server, so this gateway's own decisions fill the gaps.
func (s *groupState) restore(m servers.PersistentState) servers.Decisions {
	own := servers.PersistentState{Prev: []servers.Decisions{*s.newest}}
	return m.With(own).With(s.file.inherited).Restore(s.catalog.Latest(), time.Now())
}

// recordStored records that a version has become durable.
func (s *groupState) recordStored(stored decisionsVersion) {
	if stored.machine == s.unstored.machine && stored.number >= s.unstored.number {
		s.unstored = decisionsVersion{}
	}
}

// decisionPublisher offers the decisions of a shard's groups to the other gateways.
type decisionPublisher struct {
	log         *slog.Logger
	groupStates []*groupState
	encoded     atomic.Pointer[decisionsEncoder] // written by the loop
}

// decisionsEncoder returns a version of the decisions for other gateways: all of them, or only the stale marks.
type decisionsEncoder struct{ all, marks func() []byte }

// publish makes the newest decisions available through Shard.Decisions. It runs in the loop, which must stay fast, so they
// are encoded lazily by the first reader.
func (p *decisionPublisher) publish() {
	groups := make([]*servers.Decisions, len(p.groupStates))
	for i, l := range p.groupStates {
		groups[i] = l.newest
	}
	newest := func() (all servers.PersistentState) {
		for _, d := range groups {
			all.Groups = append(all.Groups, *d)
		}
		return all
	}
	all := sync.OnceValue(func() []byte {
		encoded, err := newest().Encode()
		if err != nil {
			p.log.Error("cannot encode the decisions about servers for other gateways", "error", err)
		}
		return encoded
	})
	p.encoded.Store(&decisionsEncoder{all: all, marks: sync.OnceValue(func() []byte { return newest().Marks().Encode() })})
}
