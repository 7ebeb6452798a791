package proxy

import (
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/conn"
)

// A server that has moved waits for its first check only if that sends no client to a backup server that had none.
func TestMoveSparesBackups(t *testing.T) {
	const web = "servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]"
	for _, c := range []struct {
		keys, moved, other string
		waits              bool
	}{
		{"", "false", "false", true},
		{"", "false", "true", false},
		{"on_marked_up: shutdown_backup_sessions", "false", "true", false},
		{"allbackups: true", "false", "true", false},
		{"", "true", "false", true},
		{"", "true", "true", false},
		{"allbackups: true", "true", "true", true},
	} {
		named := "servers: [{name: a, address: a.example, backup: " + c.moved + "}, {name: b, address: 10.9.0.12, backup: " + c.other +
			"}, {name: c, address: 10.9.0.13, weight: 0}]\n        legs: 1\n        " + c.keys
		p, k := newFakeWith(t, strings.Replace(example, web, named, 1), t.TempDir())
		if err := p.loop.call(func() error { return p.move(configs.Addresses{"a.example": netip.MustParseAddr("10.9.0.11")}) }); err != nil {
			t.Fatal(err)
		}
		if got := k.servers[p.services[0].serverID(0)]; (got != conn.ServerUp) != c.waits {
			t.Errorf("%+v: the server is %v", c, got)
		}
	}
}
