package backend

import (
	"strings"
	"testing"

	"sttcp/cluster"
)

func TestSmallerTableIsNamed(t *testing.T) {
	found := smallerTables([]cluster.Node{
		{Name: "dead", MaxConnections: 1}, {Name: "witness", Alive: true},
		{Name: "g1", Alive: true, MaxConnections: 200}, {Name: "g2", Alive: true, MaxConnections: 100},
	})
	if len(found) != 1 || !strings.HasPrefix(found[0].Text, "node g2 has room for 100 connections, but node g1 has room for 200") {
		t.Errorf("findings: %v", found)
	}
}
