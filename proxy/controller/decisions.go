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

// decisionsFile is the file with the decisions about all servers. The archive writes it.
type decisionsFile struct {
	store   *statefile.Store
	unsaved chan struct{} // signals the archive that there are decisions to write

	// These do not change after read.
	inherited servers.Memory // all that the former daemon knew
	outside   servers.Memory // the part that the configuration lacks
}

// decisionsSize is the smallest size of a slot in their file, in bytes. See archive.reserve.
const decisionsSize = 1 << 20

// openDecisions opens the file of the decisions.
func openDecisions(node configs.Node) (*decisionsFile, error) {
	file, err := statefile.OpenSized(decisionsPath(node), decisionsSize)
	if err != nil {
		return nil, withRemedy(err)
	}
	if err := file.Sync(); err != nil { // a decision takes effect only when it is on disk
		return nil, errors.Join(err, file.Close())
	}
	return &decisionsFile{store: file, unsaved: make(chan struct{}, 1)}, nil
}

func decisionsPath(node configs.Node) string { return filepath.Join(node.StateDir, "servers") }

const unreadableRemedy = "check which servers have the same data, and remove the file; all servers will count as in sync"

// withRemedy adds the remedy to an error of the decisions' store, if the file is damaged.
func withRemedy(err error) error {
	if errors.Is(err, statefile.ErrDamaged) {
		return fmt.Errorf("%w: %s", err, unreadableRemedy)
	}
	return err
}

func decodeDecisions(node configs.Node, content []byte) (servers.Memory, error) {
	m, err := servers.Decode(content)
	if err == nil && hasOtherFormat(content) {
		err = errors.New("the decisions have an unknown format")
	}
	if err != nil {
		return m, fmt.Errorf("read %s: %w: %s", decisionsPath(node), err, unreadableRemedy)
	}
	return m, nil
}

// hasOtherFormat reports whether stored JSON lacks the key that servers.Memory always has. Decode skips unknown keys, so such a
// file would read as if no server were stale.
func hasOtherFormat(content []byte) bool {
	var keys map[string]json.RawMessage
	return json.Unmarshal(content, &keys) == nil && keys["groups"] == nil
}

// read reads what the former daemon has stored.
func (f *decisionsFile) read(node configs.Node, configured []*catalog.Service) error {
	m, err := decodeDecisions(node, f.store.Content())
	if err != nil {
		return err
	}
	f.inherited = m
	f.outside = m.Outside(configured)
	return nil
}

// writeSoon makes the archive write the newest decisions.
func (f *decisionsFile) writeSoon() { wake(f.unsaved) }

// ledger has the decisions of one group. The loop owns it.
type ledger struct {
	catalog  catalog.Group
	file     *decisionsFile
	newest   servers.Decisions // they may not be on disk yet
	unstored version           // has the last command; zero when it is stored
}

// version identifies a set of decisions. Each state machine numbers its own decisions, and a group's machine can be replaced.
type version struct {
	machine *servers.Group
	number  uint64
}

// memory returns the newest decisions in the form in which gateways store and exchange them.
func (l *ledger) memory() servers.Memory {
	return servers.Memory{Groups: []servers.Decisions{l.newest}}
}

// recall extracts the group's decisions from m, which may come from another gateway. That gateway's configuration may lack a
// service or a server, so this gateway's own decisions fill the gaps.
func (l *ledger) recall(m servers.Memory) servers.Decisions {
	own := servers.Memory{Former: []servers.Decisions{l.newest}}
	return m.With(own).With(l.file.inherited).Recall(l.catalog.Latest(), time.Now())
}

// noteStored records that a version has become durable.
func (l *ledger) noteStored(stored version) {
	if stored.machine == l.unstored.machine && stored.number >= l.unstored.number {
		l.unstored = version{}
	}
}

// bulletin offers the decisions of a shard's groups to the other gateways.
type bulletin struct {
	log     *slog.Logger
	ledgers []*ledger
	encoded atomic.Pointer[encodedDecisions] // written by the loop
}

// encodedDecisions returns a version of the decisions for other gateways: all of them, or only the stale marks.
type encodedDecisions struct{ all, marks func() []byte }

// publish makes the newest decisions available through Shard.Decisions. It runs in the loop, which must stay fast, so they
// are encoded lazily by the first reader.
func (b *bulletin) publish() {
	var newest servers.Memory
	for _, l := range b.ledgers {
		newest.Groups = append(newest.Groups, l.newest)
	}
	all := sync.OnceValue(func() []byte {
		encoded, err := newest.Encode()
		if err != nil {
			b.log.Error("cannot encode the decisions about servers for other gateways", "error", err)
		}
		return encoded
	})
	b.encoded.Store(&encodedDecisions{all: all, marks: sync.OnceValue(func() []byte { return newest.Marks().Encode() })})
}
