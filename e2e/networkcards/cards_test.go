// Package networkcards tests the gateway with the drivers of real network cards, whose offloads give it other packets than veth does. The
// gateway g1 runs in a virtual machine with emulated cards. The clients and servers are ordinary hosts of the lab.
//
// STTCP_KERNELS lists the kernels, such as "6.1 6.12". Without that variable, the test is skipped. Emulation is slow, so each
// kernel boots once, and its uplinks take turns.
package networkcards

import (
	"os"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/lab/vm"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

func TestMain(m *testing.M) { world.Main(m) }

// uplink is a way to connect the gateway to its network. All offloads keep their defaults.
type uplink struct {
	name        string // of the interface that has the addresses
	cards       []vm.Card
	build       string   // commands that make this interface from the cards
	withLRO     []string // the interfaces that have large receive offload by default, from the top down
	hasTakeover bool     // a cluster is tested too
}

var uplinks = []uplink{
	{name: "virtio", cards: []vm.Card{{Name: "virtio", Model: vm.Virtio}}},
	{name: "vmxnet3", cards: []vm.Card{{Name: "vmxnet3", Model: vm.Vmxnet3}}, withLRO: []string{"vmxnet3"}},
	{name: "e1000e", cards: []vm.Card{{Name: "e1000e", Model: vm.E1000e}}},
	{
		name:    "bond",
		cards:   []vm.Card{{Name: "member", Model: vm.Vmxnet3}},
		build:   "ip link add bond type bond mode active-backup miimon 100; ip link set member master bond",
		withLRO: []string{"bond", "member"},
	},
	{
		name:  "vlan-on-bond", // below a VLAN, Linux itself keeps LRO off
		cards: []vm.Card{{Name: "left", Model: vm.Vmxnet3, VLAN: 5}, {Name: "right", Model: vm.Vmxnet3, VLAN: 5}},
		build: `ip link add pair up type bond mode active-backup miimon 100
			ip link set left master pair
			ip link set right master pair
			ip link add link pair name vlan-on-bond type vlan id 5`,
		hasTakeover: true,
	},
}

func TestCards(t *testing.T) {
	kernels := strings.Fields(os.Getenv("STTCP_KERNELS"))
	if len(kernels) == 0 {
		t.Skip("the test needs virtual machines: `make test-cards`")
	}
	program, err := rig.Program()
	labtest.Must(t, err)
	for _, kernel := range kernels {
		t.Run(kernel, func(t *testing.T) {
			s := boot(t, kernel, program, uplinks...)
			for _, u := range uplinks {
				s.run(u.name, func(s *fixture) { s.testUplink(u) })
			}
		})
	}
}

func (fi *fixture) testUplink(u uplink) {
	fi.connect(u)
	fi.Must(fi.hasLRO(u, "on"))
	fi.run("alone", func(s *fixture) {
		s.startGateway(u, s.config(services))
		s.Must(s.WaitUp(s.Ctx))
		for _, v := range services {
			s.runWatched(v.name, func(s *fixture) {
				s.testTransfers(v)
				s.testKilledServer(v)
			})
		}
		if u.withLRO != nil {
			s.runWatched("LRO", func(s *fixture) { s.testLROStaysOff(u) })
		}
	})
	if u.hasTakeover {
		fi.runWatched("takeover", func(s *fixture) { s.testTakeover(u) })
	}
}

// testTransfers checks a download and an upload on a new connection.
func (fi *fixture) testTransfers(v service) {
	c := fi.dial(v)
	for _, begin := range []beginTransfer{v.server.download, v.server.upload} {
		fi.Must(begin(fi, c).finish())
	}
	fi.Must(c.HangUp())
}

// testKilledServer kills the primary in the middle of each transfer that must survive the kill. If the service has no such
// transfer, a new connection must work.
func (fi *fixture) testKilledServer(v service) {
	if v.survivors == nil {
		fi.whileKilled("s1", func() { fi.testTransfers(v) })
	}
	for _, begin := range v.survivors {
		c := fi.dial(v)
		t := begin(fi, c)
		fi.Must(t.advance())
		victim := fi.primary(c)
		fi.whileKilled(victim, func() {
			fi.Must(t.finish())
			if got, want := fi.primary(c), rig.OtherServer(victim); got != want {
				fi.Errorf("the transfer has ended at server %q, want %s", got, want)
			}
			fi.Must(c.HangUp())
		})
	}
}

// testLROStaysOff switches large receive offload on, as an operator or a network manager might.
func (fi *fixture) testLROStaysOff(u uplink) {
	fi.Must(fi.hasLRO(u, "off"))
	fi.signalDaemon("STOP") // or the daemon might be faster than the check that the offload is on
	for _, name := range u.withLRO {
		fi.shell("ethtool -K %s lro on", name)
	}
	fi.Must(fi.hasLRO(u, "on"))
	fi.signalDaemon("CONT")
	fi.Until("the gateway to switch LRO off", func() error { return fi.hasLRO(u, "off") })
	fi.testTransfers(services[0])
}

// testTakeover cuts the machine off during transfers, and later its successor g2. So the machine both loses and takes connections.
func (fi *fixture) testTakeover(u uplink) {
	// TLS ends with its gateway, and the virtual IP of IPv6 could be active on the other gateway.
	movable := slices.DeleteFunc(slices.Clone(services), func(v service) bool { return v.hasTLS || v.isIPv6 })
	config := fi.config(movable)
	config.Voters, config.Timing = []string{"g1", "g2"}, "{heartbeat: 1s, lease: 6s}"
	fi.startGateway(u, config)
	fi.Must(fi.Launch(config, "g2"))
	fi.Cleanup(func() { fi.Must(fi.Lab.Host("g2").KillAll()) })
	fi.FindActive()
	if fi.Gateway.Host != fi.machine.Host { // WaitReplicated cannot read the machine's table
		fi.Cause(rig.Switchover, fi.Gateway.Host)
		fi.FollowTakeover()
		fi.FindActive()
	}
	var transfers []*transfer
	for _, v := range movable {
		for _, begin := range []beginTransfer{v.server.download, v.server.upload} {
			c := fi.dial(v)
			t := begin(fi, c)
			fi.Must(t.advance())
			fi.WaitReplicated(c)
			transfers = append(transfers, t)
		}
	}
	for range fi.Gateways {
		repair := fi.Cause(rig.CutOff, fi.Gateway.Host)
		fi.FollowTakeover()
		for _, t := range transfers {
			fi.Must(t.advance())
		}
		repair()
		fi.FindActive()
	}
	for _, t := range transfers {
		fi.Must(t.finish())
	}
}
