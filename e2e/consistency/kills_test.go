package consistency

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// sharedData is a workload whose clients all use the same data.
type sharedData interface {
	// use sends a few requests of a client. unique is a word that no other call gets.
	use(db database, client int, unique string) error
	// check returns an error unless the clients have seen one server, and each server has all confirmed writes.
	check(o *operator) error
}

// TestKills kills the servers in turn, and sometimes the active gateway, while clients share data. Nobody gives a command:
// `sttcp resync` brings each server back. Only a connection from before a gateway's crash may fail.
func TestKills(t *testing.T) {
	kills, killsPerCrash := labtest.Size(3, 3*len(crashMoments), 50), labtest.Size(3, 3, 10)
	for s, data := range map[*subject]sharedData{
		&resyncedRedis: &counterAndQueue{history: newHistory()},
		&resyncedFTP:   &dropFolder{winners: map[string][]int{}},
	} {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			k := &killer{operator: newOperator(t, *s, []string{"g1", "g2", witnessHost}, nil), data: data}
			stop := k.startClients()
			defer stop()
			idle := &sharer{killer: k, number: clients}
			idle.use()
			for n := 0; n < kills && !t.Failed(); n++ {
				k.awaitRounds()
				if !k.hasBothUp() {
					t.Fatalf("a server was lost without a fault: %+v", k.status().Servers)
				}
				k.takeAway(k.hosts[n%2])
				k.awaitRounds() // the server misses writes
				if n%killsPerCrash == 1 {
					k.returnAndCrash(crashMoments[n/killsPerCrash%len(crashMoments)])
				} else {
					k.returnServers()
				}
				k.awaitBothUp()
				idle.use()
			}
			k.awaitRounds()
			stop()
			k.awaitProtected()
			k.Must(data.check(k.operator))
			t.Logf("%d kills and %d copies; the clients have completed %d rounds, and lost %d connections from before a gateway's crash",
				kills, k.countResyncs("server is back"), k.rounds.Load(), k.lostConnections.Load())
		})
	}
}

// crashMoments are messages of the resynchronisation after which its gateway crashes.
var crashMoments = []string{"copying the rest while clients wait", "server is back", "copying while clients are still being served"}

// killer is the operator of TestKills, who only causes faults.
type killer struct {
	*operator
	data            sharedData
	crashes         atomic.Int64 // of gateways, with the current crash
	takeovers       atomic.Int64 // crashes that are over
	rounds          atomic.Int64 // successful calls of sharedData.use
	lostConnections atomic.Int64
}

func (k *killer) startClients() (stop func()) {
	var all []*rig.Client
	for number := range clients {
		all = append(all, k.startClient(number))
	}
	return func() {
		for _, client := range all {
			k.Must(client.End(k.Ctx))
		}
	}
}

func (k *killer) startClient(number int) *rig.Client {
	s := &sharer{killer: k, number: number}
	return rig.Repeat(busyPace, func() error {
		s.use()
		return nil
	})
}

// returnAndCrash lets the killed server return, and crashes the active gateway when its resynchronisation logs a message.
func (k *killer) returnAndCrash(message string) {
	before := k.countResyncs(message)
	k.returnServers()
	k.Until("the message "+message, func() error {
		if k.countResyncs(message) == before {
			return errors.New("no gateway has logged it")
		}
		return nil
	})
	k.record("%s crashes after %q", k.Gateway.Host.Name, message)
	k.crashes.Add(1)
	k.crashGateway()
	k.takeovers.Add(1)
}

func (k *killer) awaitRounds() {
	k.Helper()
	want := k.rounds.Load() + 3*clients
	k.Until("responses", func() error {
		if missing := want - k.rounds.Load(); missing > 0 {
			return fmt.Errorf("%d rounds are missing; the servers are %+v", missing, k.status().Servers)
		}
		return nil
	})
}

func (k *killer) awaitBothUp() {
	k.Helper()
	k.Until("the resynchronisation", func() error {
		if !k.hasBothUp() {
			return fmt.Errorf("the servers are %+v", k.status().Servers)
		}
		return nil
	})
}

func (k *killer) awaitProtected() {
	k.Helper()
	k.Until("a protected service", func() error {
		if s := k.status().Services[0]; !s.Protected || s.Frozen {
			return fmt.Errorf("it is %+v", s)
		}
		return nil
	})
}

// sharer is a client of TestKills. It keeps its connection until that fails.
type sharer struct {
	*killer
	number, calls  int
	db             database
	takeoversAtSYN int64
}

func (s *sharer) use() {
	err := s.tryRound()
	if err == nil {
		s.rounds.Add(1)
		return
	}
	if s.takeoversAtSYN == s.crashes.Load() {
		s.Errorf("%s client %d has an error, and no gateway has crashed since it connected: %v", time.Now().Format(time.StampMilli), s.number, err)
	}
	if s.db != nil {
		s.lostConnections.Add(1)
		_ = s.db.Close() // it has failed already
		s.db = nil
	}
}

func (s *sharer) tryRound() (err error) {
	if s.db == nil {
		s.takeoversAtSYN = s.takeovers.Load()
		if s.db, err = s.store.connect(s.Lab.Host(clientHost), lab.VIP4, clientTimeout); err != nil {
			return err
		}
		db := s.db
		s.Cleanup(func() { db.Close() })
	}
	if err := s.db.SetDeadline(time.Now().Add(clientTimeout)); err != nil {
		return err
	}
	s.calls++
	return s.data.use(s.db, s.number, fmt.Sprintf("%d-%d", s.number, s.calls))
}

// counterAndQueue lets all clients of Redis increment a counter, and pass jobs through a queue. They move on to new keys together,
// regularly and after each error. A failed request may take effect at any later time, so the check of a long history after it would
// take minutes.
type counterAndQueue struct {
	history *history
	jobs    atomic.Int64
}

func (c *counterAndQueue) use(db database, client int, unique string) error {
	const jobsPerKey, jobsPerRound = 200, 4
	for n := range jobsPerRound {
		generation := c.jobs.Add(1) / jobsPerKey
		counter, queue := fmt.Sprint("counter", generation), fmt.Sprint("queue", generation)
		job := fmt.Sprintf("%s.%d", unique, n)
		for _, req := range []request{{verb: push, key: queue, value: job}, {verb: increment, key: counter}, {verb: pop, key: queue}} {
			if err := c.history.record(client, req, db.execute); err != nil {
				c.jobs.Add(jobsPerKey)
				return err
			}
		}
	}
	return nil
}

// check adds what each server has at the end to the history, so a lost write makes the history illegal.
func (c *counterAndQueue) check(o *operator) error {
	for _, h := range o.hosts {
		db, err := o.store.connect(h, h.Addr4(), clientTimeout)
		o.Must(err)
		for _, key := range c.history.keys() {
			req := request{verb: read, key: key}
			if strings.HasPrefix(key, "queue") {
				req.verb = list
			}
			o.Must(c.history.record(0, req, db.execute))
		}
		o.Must(db.Close())
	}
	return c.history.check()
}

// dropFolder lets each FTP client upload a file under a temporary name, rename it, and then collect a file by another rename.
// Several clients try to collect the same file.
type dropFolder struct {
	uploads atomic.Int64

	mu      sync.Mutex
	newest  string
	deleted []string
	winners map[string][]int // for each file that was kept: the clients that have collected it
}

// keepEvery keeps the folder small: the clients delete all other files that they have uploaded.
const keepEvery = 16

func contentsOf(name string) string { return strings.Repeat(name+",", 500) }

func (d *dropFolder) use(db database, client int, name string) error {
	if _, err := db.execute(request{verb: write, key: name + ".part", value: contentsOf(name)}); err != nil {
		return err
	}
	if err := db.(ftp).rename(name+".part", name+".new"); err != nil {
		return err
	}
	isKept := d.uploads.Add(1)%keepEvery == 1
	if !isKept {
		if _, err := db.(ftp).command("DELE " + name + ".new"); err != nil {
			return err
		}
	}
	newest := d.record(name, isKept)
	return d.collect(db.(ftp), client, newest)
}

// record notes that a file was uploaded and perhaps deleted. It returns the newest file that was kept.
func (d *dropFolder) record(name string, isKept bool) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if isKept {
		d.winners[name] = nil
		d.newest = name
	} else {
		d.deleted = append(d.deleted, name)
	}
	return d.newest
}

func (d *dropFolder) collect(db ftp, client int, wanted string) error {
	err := db.rename(wanted+".new", fmt.Sprintf("%s.%d", wanted, client))
	if isMissingFile(err) { // another client was faster
		return nil
	}
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.winners[wanted] = append(d.winners[wanted], client)
	}
	return err
}

func (d *dropFolder) check(o *operator) error {
	var lists []string
	for _, h := range o.hosts {
		entries, err := os.ReadDir(h.File("ftp/up"))
		o.Must(err)
		lists = append(lists, fmt.Sprint(entries))
		suffixes := map[string][]string{}
		for _, entry := range entries {
			name, suffix, _ := strings.Cut(entry.Name(), ".")
			suffixes[name] = append(suffixes[name], suffix)
		}
		for _, name := range d.deleted {
			if suffixes[name] != nil {
				return fmt.Errorf("%s still has the deleted file %s", h.Name, name)
			}
		}
		for name, winners := range d.winners {
			found := suffixes[name]
			isPublishedOnce := len(found) == 1 && found[0] != "part"
			isWithWinner := len(winners) == 0 || fmt.Sprint(winners) == fmt.Sprint(found)
			if !isPublishedOnce || !isWithWinner {
				return fmt.Errorf("the clients %v have collected %s, and %s has it with the suffixes %v", winners, name, h.Name, found)
			}
			if got, err := os.ReadFile(h.File("ftp/up/" + name + "." + found[0])); string(got) != contentsOf(name) {
				return errors.Join(fmt.Errorf("%s has %d wrong bytes in %s", h.Name, len(got), name), err)
			}
		}
	}
	if lists[0] != lists[1] {
		return errors.New("the servers have different files")
	}
	return nil
}
