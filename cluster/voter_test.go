package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cluster/lease"
	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

var sampleRequest = lease.Request{
	Shard: "front", Scope: lease.AddressScope{"10.0.0.1"}, Ballot: 2 << 32, Length: 5 * time.Second, SentAt: 7,
	Value: &lease.Value{Ballot: 2 << 32, Version: 3, Holder: "g2", Voters: []string{"g1", "g2"}, Scope: lease.AddressScope{"10.0.0.1"}, Data: []byte("stale")},
}

// openVotes returns a voter that writes only when the test calls save, and the voter's replies.
func openVotes(t *testing.T, cfg *configs.Config) (*persistentVoter, <-chan lease.Reply) {
	t.Helper()
	replies := make(chan lease.Reply, 16)
	v, err := newPersistentVoter(cfg, slog.New(slog.DiscardHandler), func(_ string, a lease.Reply) { replies <- a })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = v.close() })
	return v, replies
}

// A voter has its ballot and its value after a restart.
func TestVotesAreKept(t *testing.T) {
	cfg := newConfig(t)
	v, _ := openVotes(t, cfg)
	v.vote("g2", sampleRequest)
	if err := v.save(); err != nil {
		t.Fatal(err)
	}
	v, replies := openVotes(t, cfg)
	v.voter.Begin(sampleRequest.Scope, []byte("first"))
	if err := v.save(); err != nil {
		t.Fatal(err)
	}
	next := lease.Request{Scope: sampleRequest.Scope, Ballot: 3 << 32, Length: time.Second}
	v.vote("g1", next)
	if len(replies) != 1 || (<-replies).Granted != 0 {
		t.Fatal("another node's request is not refused")
	}
	v.vote("g2", next)
	if len(replies) != 1 || (<-replies).Granted != 0 {
		t.Fatal("the ballot is not promised at once, or is granted before it is on disk")
	}
	if err := v.save(); err != nil {
		t.Fatal(err)
	}
	if a := <-replies; !reflect.DeepEqual(a.Values, []lease.Value{*sampleRequest.Value}) {
		t.Errorf("reply: %+v", a)
	}
}

// A voter renews a lease while its disk hangs, and reports the new value when the disk has it.
func TestRenewalPassesSlowDisk(t *testing.T) {
	cfg := newConfig(t)
	v, replies := openVotes(t, cfg)
	first := sampleRequest
	first.Value = nil
	v.vote("g2", first)
	if err := errors.Join(v.save(), v.close()); err != nil {
		t.Fatal(err)
	}
	<-replies    // the promise
	<-replies    // the grant
	v.file = nil // so the next write opens the file, which waits until disk is closed, see fcntl(2)
	disk, err := os.Open(votesPath(cfg.Node))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := unix.FcntlInt(disk.Fd(), unix.F_SETLEASE, unix.F_RDLCK); err != nil {
		t.Fatal(err)
	}
	v.vote("g2", sampleRequest)
	saved := make(chan error)
	go func() { saved <- v.save() }()
	labtest.WaitFor(t, func() bool {
		kind, _ := unix.FcntlInt(disk.Fd(), unix.F_GETLEASE, 0)
		return kind == unix.F_UNLCK
	})
	v.vote("g2", sampleRequest)
	for range 2 {
		if a := <-replies; a.Granted == 0 || len(a.Values) > 0 {
			t.Errorf("while the disk hangs: %+v", a)
		}
	}
	if err := errors.Join(disk.Close(), <-saved); err != nil {
		t.Fatal(err)
	}
	if a := <-replies; len(a.Values) != 1 {
		t.Errorf("after the write: %+v", a)
	}
}

func TestCheckState(t *testing.T) {
	write := func(path string) error { return os.WriteFile(path, []byte("junk"), 0o600) }
	for remedy, spoil := range map[string]func(configs.Node) error{
		"the active gateway will write the votes again": func(n configs.Node) error { return write(votesPath(n)) },
		"remove the file": func(n configs.Node) error { return write(termPath(n, "front")) },
	} {
		cfg := newConfig(t)
		if err := errors.Join(CheckState(cfg), spoil(cfg.Node)); err != nil {
			t.Fatal(err)
		}
		if err := CheckState(cfg); !strings.Contains(fmt.Sprint(err), remedy) {
			t.Errorf("%v, want %q", err, remedy)
		}
	}
}

func TestTermIsKept(t *testing.T) {
	node := newConfig(t).Node
	if err := writeTerm(node, "front", 258); err != nil {
		t.Fatal(err)
	}
	if term, err := readTerm(node, "front"); term != 258 {
		t.Errorf("term %d: %v", term, err)
	}
}
