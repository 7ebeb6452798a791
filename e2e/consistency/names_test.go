package consistency

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// TestSameNames kills the FTP servers in turn and reloads the gateway, while five clients change the same files. Only
// `sttcp resync` brings the servers back. No session may end.
func TestSameNames(t *testing.T) {
	t.Parallel()
	const sessions = 5
	kills := labtest.Size(4, 6, 50)
	data := &sameNames{folder: dropFolder{winners: map[string][]int{}}}
	k := &killer{operator: newOperator(t, resyncedFTP, nil, nil), data: data}
	reload := func() {
		_, err := k.Gateway.Command(k.Ctx, "reload")
		k.Must(err)
	}
	for number := range sessions { // each session gets a worker of its own
		client := k.startClient(number)
		defer func() { k.Must(client.End(k.Ctx)) }()
		k.awaitRounds()
		reload()
	}
	for n := 0; n < kills && !t.Failed(); n++ {
		steps := []func(){func() { k.takeAway(k.hosts[n%2]) }, k.returnServers, k.awaitBothUp}
		for i, step := range steps {
			step()
			if i == n%len(steps) {
				reload()
			}
			k.awaitRounds()
		}
		k.Must(data.check(k.operator))
		k.awaitRounds()
		if !k.hasBothUp() {
			t.Fatalf("a server was lost without a fault: %+v", k.status().Servers)
		}
	}
	t.Logf("%d kills and %d copies; the clients have completed %d rounds", kills, k.countResyncs("server is back"), k.rounds.Load())
}

// sameNames lets FTP clients store, append to, rename and delete a few files at random, which shows whether both servers keep one
// order. A lost write would soon be overwritten there, so the clients also append to a journal, and use a dropFolder.
type sameNames struct {
	folder dropFolder
	round  sync.RWMutex // each client holds it for reading, so that check can stop them all

	mu      sync.Mutex
	journal []string // the confirmed lines
}

func (s *sameNames) use(db database, client int, unique string) error {
	s.round.RLock()
	defer s.round.RUnlock()
	f := db.(ftp)
	upload := func(command string) error {
		return f.transfer(command, func(data *rig.Conn) error {
			_, err := io.WriteString(data, unique+"\n")
			return err
		})
	}
	name := func(purpose string) string { return fmt.Sprint("shared", crc32.ChecksumIEEE([]byte(purpose+unique))%3) }
	for _, command := range []string{"STOR " + name("store"), "APPE " + name("append"), "APPE journal"} {
		if err := upload(command); err != nil {
			return fmt.Errorf("%s: %w", command, err)
		}
	}
	s.mu.Lock()
	s.journal = append(s.journal, unique)
	s.mu.Unlock()
	if err := f.rename(name("from"), name("to")); err != nil && !isMissingFile(err) {
		return err
	}
	if _, err := f.command("DELE " + name("delete")); err != nil && !isMissingFile(err) {
		return err
	}
	return s.folder.use(db, client, unique)
}

func (s *sameNames) check(o *operator) error {
	s.round.Lock()
	defer s.round.Unlock()
	var disks []map[string]string
	for _, h := range o.hosts {
		entries, err := os.ReadDir(h.File("ftp/up"))
		o.Must(err)
		disk := map[string]string{}
		for _, entry := range entries {
			contents, err := os.ReadFile(h.File("ftp/up/" + entry.Name()))
			o.Must(err)
			disk[entry.Name()] = string(contents)
		}
		disks = append(disks, disk)
	}
	if !maps.Equal(disks[0], disks[1]) {
		return errors.New("the servers have different files")
	}
	stored := strings.Fields(disks[0]["journal"])
	slices.Sort(stored)
	slices.Sort(s.journal)
	if !slices.Equal(stored, s.journal) {
		return fmt.Errorf("the journal's %d lines are not the %d confirmed lines", len(stored), len(s.journal))
	}
	return s.folder.check(o)
}
