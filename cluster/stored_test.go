package cluster

import (
	"path/filepath"
	"testing"

	"sttcp/cluster/lease"
	"sttcp/configs"
	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
)

// TestStoredVotesAndTerm reads the votes of a gateway or a witness, and the term of a virtual IP.
func TestStoredVotesAndTerm(t *testing.T) {
	const term = 0x0102030405060708
	write := func(t *testing.T, dir string) {
		node := configs.Node{StateDir: dir, RunDir: dir}
		voter := &persistentVoter{cfg: &configs.Config{Node: node}}
		labtest.Must(t, voter.write(fixtures.Filled[lease.VoterState]()), voter.close(), writeTerm(node, "front", term))
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		node := configs.Node{StateDir: dir, RunDir: dir}
		votes, err := readVotes(node)
		labtest.Must(t, err)
		fixtures.Compare(t, fixtures.Content(t, filepath.Join(dir, "votes")), votes)
		if read, err := readTerm(node, "front"); read != term {
			t.Errorf("the term is %#x: %v", read, err)
		}
	})
}
