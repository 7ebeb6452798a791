package controller

import (
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// withOneLeg is example with one leg for the service web.
var withOneLeg = strings.Replace(example, "legs: 2", "legs: 1", 1)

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
			"}, {name: c, address: 10.9.0.13, weight: 0}]\n        " + c.keys
		p, k := newFakeWith(t, strings.Replace(withOneLeg, web, named, 1), t.TempDir())
		if err := p.loop.call(func() error {
			return p.addressUpdater.move(configs.ResolvedAddresses{"a.example": netip.MustParseAddr("10.9.0.11")})
		}); err != nil {
			t.Fatal(err)
		}
		if got := k.servers[p.services[0].serverID(0)]; (got != conn.ServerUp) != c.waits {
			t.Errorf("%+v: the server is %v", c, got)
		}
	}
}

// on_marked_up also takes the legs from the address that a backup server has left, even after a reload.
func TestMarkedUpReachesPrevAddress(t *testing.T) {
	config := strings.Replace(withOneLeg, "{name: s2, address: 10.9.0.12}]",
		"{name: b, address: b.example, backup: true}]\n        on_marked_up: shutdown_backup_sessions", 1)
	dir := t.TempDir()
	p, k := newFakeWith(t, config, dir)
	setRegular := func(isUp bool) {
		p.groups[0].events.report(servers.HealthChanged{Up: isUp})
		if err := p.stateWriter.write(); err != nil {
			t.Fatal(err)
		}
		p.loop.catchUp()
	}
	move := func(to string) {
		if err := p.loop.call(func() error {
			return p.addressUpdater.move(configs.ResolvedAddresses{"b.example": netip.MustParseAddr(to)})
		}); err != nil {
			t.Fatal(err)
		}
		p.addressUpdater.ids.Store()
	}
	setRegular(false)
	move("10.9.0.12")
	left := p.services[0].serverID(1)
	k.connections[0].Legs[1].Server = left
	if err := p.addressUpdater.ids.Release(k); err != nil {
		t.Fatal(err)
	}
	move("10.9.0.14")
	p.finish(t)
	p = start(t, config, dir, k)
	for _, isUp := range []bool{false, true} {
		setRegular(isUp)
		if got := k.servers[left]; (got == conn.ServerOut) != isUp {
			t.Errorf("the regular server is up: %v; the former address is %v", isUp, got)
		}
	}
}
