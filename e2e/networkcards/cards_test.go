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
				s.run(u.name, func(s *scene) { s.testUplink(u) })
			}
		})
	}
}

func (s *scene) testUplink(u uplink) {
	s.connect(u)
	s.Must(s.hasLRO(u, "on"))
	s.run("alone", func(s *scene) {
		s.startGateway(u, s.config(services))
		s.Must(s.WaitUp(s.Ctx))
		for _, v := range services {
			s.runWatched(v.name, func(s *scene) {
				s.testTransfers(v)
				s.testKilledServer(v)
			})
		}
		if u.withLRO != nil {
			s.runWatched("LRO", func(s *scene) { s.testLROStaysOff(u) })
		}
	})
	if u.hasTakeover {
		s.runWatched("takeover", func(s *scene) { s.testTakeover(u) })
	}
}

// testTransfers checks a download and an upload on a new connection.
func (s *scene) testTransfers(v service) {
	c := s.dial(v)
	for _, begin := range []beginTransfer{v.server.download, v.server.upload} {
		s.Must(begin(s, c).finish())
	}
	s.Must(c.HangUp())
}

// testKilledServer kills the primary in the middle of each transfer that must survive the kill. If the service has no such
// transfer, a new connection must work.
func (s *scene) testKilledServer(v service) {
	if v.survivors == nil {
		s.whileKilled("s1", func() { s.testTransfers(v) })
	}
	for _, begin := range v.survivors {
		c := s.dial(v)
		t := begin(s, c)
		s.Must(t.advance())
		victim := s.primary(c)
		s.whileKilled(victim, func() {
			s.Must(t.finish())
			if got, want := s.primary(c), rig.OtherServer(victim); got != want {
				s.Errorf("the transfer has ended at server %q, want %s", got, want)
			}
			s.Must(c.HangUp())
		})
	}
}

// testLROStaysOff switches large receive offload on, as an operator or a network manager might.
func (s *scene) testLROStaysOff(u uplink) {
	s.Must(s.hasLRO(u, "off"))
	s.signalDaemon("STOP") // or the daemon might be faster than the check that the offload is on
	for _, name := range u.withLRO {
		s.shell("ethtool -K %s lro on", name)
	}
	s.Must(s.hasLRO(u, "on"))
	s.signalDaemon("CONT")
	s.Until("the gateway to switch LRO off", func() error { return s.hasLRO(u, "off") })
	s.testTransfers(services[0])
}

// testTakeover cuts the machine off during transfers, and later its successor g2. So the machine both loses and takes connections.
func (s *scene) testTakeover(u uplink) {
	// TLS ends with its gateway, and the virtual IP of IPv6 could be active on the other gateway.
	movable := slices.DeleteFunc(slices.Clone(services), func(v service) bool { return v.hasTLS || v.isIPv6 })
	config := s.config(movable)
	config.Voters, config.Timing = []string{"g1", "g2"}, "{heartbeat: 1s, lease: 6s}"
	s.startGateway(u, config)
	s.Must(s.Launch(config, "g2"))
	s.Cleanup(func() { s.Must(s.Lab.Host("g2").KillAll()) })
	s.FindActive()
	if s.Gateway.Host != s.machine.Host { // WaitReplicated cannot read the machine's table
		s.Cause(rig.Switchover, s.Gateway.Host)
		s.FollowTakeover()
		s.FindActive()
	}
	var transfers []*transfer
	for _, v := range movable {
		for _, begin := range []beginTransfer{v.server.download, v.server.upload} {
			c := s.dial(v)
			t := begin(s, c)
			s.Must(t.advance())
			s.WaitReplicated(c)
			transfers = append(transfers, t)
		}
	}
	for range s.Gateways {
		repair := s.Cause(rig.CutOff, s.Gateway.Host)
		s.FollowTakeover()
		for _, t := range transfers {
			s.Must(t.advance())
		}
		repair()
		s.FindActive()
	}
	for _, t := range transfers {
		s.Must(t.finish())
	}
}
