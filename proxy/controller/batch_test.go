package controller

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// manyServices returns a configuration whose services all have the same two servers.
func manyServices(count int) string {
	var text strings.Builder
	text.WriteString("node: {name: g1, run_dir: RUN, state_dir: RUN}\nvirtual_ips:\n" +
		"  - name: front\n    addresses: [{address: 10.9.0.100/24, interface: eth0}]\n    services:\n")
	for i := range count {
		fmt.Fprintf(&text, "      - {name: a%d, ports: [%d], legs: 1, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]}\n", i, 1000+i)
	}
	return text.String()
}

// TestDeathOfManyServices reports a machine as down for one service after the other. The group must not decide for each of them.
func TestDeathOfManyServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 200
		p, k := newFakeWith(t, manyServices(count), t.TempDir())
		defer p.finish(t)
		g := p.groups[0]
		observe := func() (down int, version uint64) {
			_ = p.loop.call(func() error {
				for _, s := range p.services {
					if k.servers[s.serverID(0)] == conn.ServerDown {
						down++
					}
				}
				version = g.groupState.newest.Number
				return nil
			})
			return down, version
		}
		_, before := observe()
		for i := range count {
			g.events.report(servers.HealthChanged{Service: i, Reason: "no response"})
			if down, _ := observe(); i == 0 && down != 1 {
				t.Error("the first result has been delayed")
			}
			time.Sleep(time.Millisecond)
		}
		time.Sleep(g.batch.pause)
		if down, after := observe(); down != count || after-before > 6 {
			t.Errorf("%d services have marked the server down, in %d decisions", down, after-before)
		}
	})
}

// TestDetachWritesBatch checks that the next daemon knows the results for which the group had not decided yet.
func TestDetachWritesBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newFakeWith(t, manyServices(20), t.TempDir())
		if err := p.stateWriter.write(); err != nil {
			t.Fatal(err)
		}
		<-p.decisions.unsaved
		for i := range 2 {
			p.groups[0].events.report(servers.HealthChanged{Service: i, Reason: "no response"})
		}
		p.stateWriter.writeLast()
		stored := p.decisions.file.Content()
		p.finish(t)
		if got := strings.Count(string(stored), `"down"`); got != 2 {
			t.Errorf("%d servers are down in %s", got, stored)
		}
	})
}
