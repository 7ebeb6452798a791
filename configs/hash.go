package configs

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
)

// Hash returns 64 hexadecimal digits that are equal on all nodes with the same configuration. It ignores
// what may differ between nodes: node, admin, log, the node's addresses in the cluster (gossip,
// link, join), the paths of its secret and certificates, the names of its interfaces, and its notify commands.
func (c *Config) Hash() string {
	same := *c // a shallow copy, so the lists that change below are cloned first
	same.Node = Node{}
	same.Admin = Admin{}
	same.Log = Log{}
	if c.Cluster != nil {
		same.Cluster = &Cluster{Voters: c.Cluster.Voters, Timing: c.Cluster.Timing}
	}
	same.VirtualIPs = slices.Clone(c.VirtualIPs)
	for i := range same.VirtualIPs {
		v := &same.VirtualIPs[i]
		v.Notify = nil
		v.Addresses = slices.Clone(v.Addresses)
		for a := range v.Addresses {
			v.Addresses[a].Interface = ""
		}
	}
	text, err := json.Marshal(same)
	if err != nil {
		panic(err) // every field is plain data or marshals itself without an error
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}
