package lease

import (
	"errors"
	"path/filepath"
	"testing"

	"sttcp/takeover/store"
)

func openVotes(t *testing.T, stateDir string) *Votes {
	votes := NewVotes(stateDir, names("abc"), lease, func() int64 { return 0 })
	t.Cleanup(func() { _ = votes.Close() })
	return votes
}

// TestVotesAreKept checks that a voter has its ballot and its value after a restart.
func TestVotesAreKept(t *testing.T) {
	const ballot = Ballot(2 << 32)
	dir := t.TempDir()
	votes := openVotes(t, dir)
	if err := votes.Begin("front", []byte("first")); err != nil {
		t.Fatal(err)
	}
	if a, err := votes.Reply("front", "a", Request{Ballot: ballot}); err != nil || !a.Granted {
		t.Fatalf("first vote: %+v, %v", a, err)
	}
	votes = openVotes(t, dir)
	if err := votes.Begin("front", []byte("later")); err != nil {
		t.Fatal(err)
	}
	a, err := votes.Reply("front", "a", Request{Ballot: 1 << 32})
	if err != nil || a.Granted || a.Promised != ballot || string(a.Value.Data) != "first" {
		t.Errorf("vote after a restart: %+v, %v", a, err)
	}
	if _, err := votes.Reply("../front", "a", Request{}); err == nil {
		t.Error("a name that leaves the directory was accepted")
	}
}

// The votes of a later build count, although its file has further fields.
func TestVotesOfLaterBuild(t *testing.T) {
	dir := t.TempDir()
	file, err := store.Open(filepath.Join(dir, "votes", "front.votes"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Write([]byte(`{"added":1,"promised":9,"value":{"added":2}}`)), file.Close()); err != nil {
		t.Fatal(err)
	}
	if a, err := openVotes(t, dir).Reply("front", "a", Request{Ballot: 8}); err != nil || a.Granted || a.Promised != 9 {
		t.Errorf("%+v, %v", a, err)
	}
}
