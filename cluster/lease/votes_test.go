package lease

import (
	"os"
	"path/filepath"
	"testing"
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
	if a, err := votes.Answer("front", "a", Request{Ballot: ballot}); err != nil || !a.Granted {
		t.Fatalf("first vote: %+v, %v", a, err)
	}
	votes = openVotes(t, dir)
	if err := votes.Begin("front", []byte("later")); err != nil {
		t.Fatal(err)
	}
	a, err := votes.Answer("front", "a", Request{Ballot: 1 << 32})
	if err != nil || a.Granted || a.Promised != ballot || string(a.Value.Data) != "first" {
		t.Errorf("vote after a restart: %+v, %v", a, err)
	}
	if _, err := votes.Answer("../front", "a", Request{}); err == nil {
		t.Error("a name that leaves the directory was accepted")
	}
}

// TestVotesInJSONAreImported checks that a voter continues from the file of an earlier version.
func TestVotesInJSONAreImported(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(votesDir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	old := `{"promised":8589934592,"value":{"ballot":8589934592,"version":3,"data":"c3RhbGU="}}`
	if err := os.WriteFile(filepath.Join(votesDir(dir), "front.json"), []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		a, err := openVotes(t, dir).Answer("front", "a", Request{Ballot: 1 << 32})
		if err != nil || a.Granted || a.Promised != 2<<32 || string(a.Value.Data) != "stale" || len(a.Value.Voters) != 3 {
			t.Errorf("vote: %+v, %v", a, err)
		}
	}
}
