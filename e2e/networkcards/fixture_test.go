package networkcards

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/lab/vm"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// fixture is a world whose host g1 has a virtual machine.
type fixture struct {
	world.World
	machine *vm.Machine
	site    rig.Site
}

// boot starts the servers, and a machine with the cards of some uplinks. program is the path of the gateway for that machine.
func boot(t *testing.T, kernel, program string, uplinks ...uplink) *fixture {
	s := &fixture{World: *world.New(t, lab.Options{}, "g2")}
	s.T = labtest.Limit(t, 10*world.Patience)
	s.site = s.NewSite("site")
	for _, h := range s.Lab.Hosts {
		s.Must(h.Sysctl(smallBuffers...))
	}
	s.Must(payload.WriteFile(filepath.Join(s.Lab.Dir, "site", "payload")))
	s.Serve(startServers)

	g1 := s.Lab.Host("g1")
	s.Must(exec.Command("cp", program, g1.File("sttcp")).Run()) // the path may be in /proc, which the machine does not see
	var cards []vm.Card
	for _, u := range uplinks {
		cards = append(cards, u.cards...)
	}
	machine, err := vm.Boot(s.Ctx, g1, "../on-kernel", kernel, cards...)
	s.Must(err)
	s.machine = machine
	s.Must(s.machine.Forward(g1.File("admin.sock"), g1.File("run/admin.sock")))
	for _, setting := range smallBuffers {
		s.shell("busybox sysctl -w %q", setting)
	}
	s.shell("busybox dmesg -c")
	return s
}

// run runs a subtest with a copy of the scene.
func (fi *fixture) run(name string, test func(*fixture)) {
	fi.Run(name, func(t *testing.T) {
		sub := *fi
		sub.T = labtest.Limit(t, 5*world.Patience)
		test(&sub)
	})
}

// runWatched runs a subtest during which no packet may go to a stranger. After a failure, the further subtests are omitted, because
// each would wait for its own timeout.
func (fi *fixture) runWatched(name string, test func(*fixture)) {
	if fi.Failed() {
		return
	}
	fi.run(name, func(s *fixture) {
		defer s.checkNoStrangers(labtest.Capture(s, s.machine.Host))
		test(s)
	})
}

func (fi *fixture) checkNoStrangers(wire *labtest.Captured) {
	known := []netip.Addr{lab.VIP4, lab.VIP6}
	for _, h := range fi.Lab.Hosts {
		known = append(known, h.Addr4(), h.Addr6())
	}
	strays := slices.DeleteFunc(fi.Segments(wire), func(p world.Segment) bool { return slices.Contains(known, p.Dst.Addr()) })
	if len(strays) > 0 {
		fi.Errorf("%d packets went to strangers, the first from %v to %v", len(strays), strays[0].Src, strays[0].Dst)
	}
}

// checkKernelLog checks what the machine's kernel has logged since the last call.
func (fi *fixture) checkKernelLog() {
	if warnings := fi.shell("busybox dmesg -rc | grep '^<[0-4]>' || true"); warnings != "" {
		fi.Errorf("the kernel has logged:\n%s", warnings)
	}
}

// shell runs commands in the machine, and returns their output. It has its own time limit, so that it also cleans up after a hang.
func (fi *fixture) shell(format string, args ...any) string {
	fi.Helper()
	out, err := fi.machine.Run(labtest.Limit(fi.T.T, world.Patience).Ctx, fmt.Sprintf(format, args...))
	fi.Must(err)
	return out
}

// connect gives the machine its addresses on an uplink, until the test ends.
func (fi *fixture) connect(u uplink) {
	fi.Cleanup(fi.checkKernelLog)
	for _, card := range u.cards {
		fi.Must(fi.machine.Plug(fi.Ctx, card))
		fi.Cleanup(func() { fi.Must(fi.machine.Unplug(card)) })
	}
	fi.Cleanup(func() { fi.shell("ip addr flush dev %s; ip link set %[1]s down", u.name) })
	g1, router := fi.machine.Host, fi.Lab.Host("router")
	fi.shell("%s\nip link set %s up", u.build, u.name)
	fi.shell("ip addr add %v/24 dev %s; ip route add default via %v", g1.Addr4(), u.name, router.Addr4())
	fi.shell("ip addr add %v/64 dev %s nodad; ip route add default via %v", g1.Addr6(), u.name, router.Addr6())
	for _, h := range fi.Lab.Hosts {
		fi.Must(h.IP("neigh flush all")) // the former uplink had another MAC address
	}
}

// hasLRO returns nil if large receive offload is "on" or "off" throughout an uplink.
func (fi *fixture) hasLRO(u uplink, want string) error {
	for _, name := range u.withLRO {
		if !strings.Contains(fi.shell("ethtool -k %s", name), "large-receive-offload: "+want) {
			return fmt.Errorf("LRO of %s is not %s", name, want)
		}
	}
	return nil
}

// pidFile is the machine's file with the process ID of the daemon.
const pidFile = "/run/daemon.pid"

// startGateway runs the gateway in the machine, until the test ends.
func (fi *fixture) startGateway(u uplink, c rig.Config) {
	g1 := fi.machine.Host
	c.Interface = u.name
	written, err := c.Write(g1)
	fi.Must(err)
	name := strings.ReplaceAll(fi.Name(), "/", "-")
	file := g1.File(name + ".yaml") // the machine would not see a change of the former file
	fi.Must(os.Rename(written, file))
	daemon, err := fi.machine.Start(name, fmt.Sprintf("echo $$ >%s; exec %s run -c %s", pidFile, g1.File("sttcp"), file))
	fi.Must(err)
	fi.Add(&rig.Gateway{Process: daemon, Admin: admin.Dial(g1.File("admin.sock"), "")})
	fi.Cleanup(func() {
		fi.signalDaemon("CONT")
		fi.signalDaemon("TERM")
		fi.Must(daemon.Wait(fi.Ctx))
	})
	// Asking for the status meanwhile would take the processor from the kernel's verifier.
	fi.Until("the gateway's start", func() error {
		if !daemon.Running() {
			fi.Fatalf("the gateway has ended: %s", daemon.Log())
		}
		return fi.Logged("msg=ready")
	})
}

func (fi *fixture) signalDaemon(signal string) { fi.shell("kill -%s $(<%s)", signal, pidFile) }

// primary returns the name of a connection's primary.
func (fi *fixture) primary(c *rig.Conn) string {
	fi.Helper()
	return fi.AwaitStatusOf(c, "a primary", func(c status.Connection) bool { return c.Primary != "" }).Primary
}

// whileKilled kills the programs of a server, calls f, and brings the server back.
func (fi *fixture) whileKilled(server string, f func()) {
	func() {
		repair := fi.Cause(rig.Killed, fi.Lab.Host(server))
		defer repair() // also after a failure, because the next uplink needs the server
		f()
		fi.Must(fi.Gateway.WaitHealth(fi.Ctx, server, false)) // or WaitUp could see the state from before the kill
	}()
	fi.Must(fi.WaitUp(fi.Ctx))
}
