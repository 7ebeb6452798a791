package rig

import (
	"context"
	"errors"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/proxy/support/wait"
)

// Fault is a failure or an operator's action that a test can inflict on a host. The test chooses the victim, and checks what
// its clients have seen.
type Fault struct {
	Name string
	// Begin causes the fault, which lasts until repair is called. The context must last as long.
	Begin func(ctx context.Context, s *Scene, victim *lab.Host) (repair Repair, err error)
}

// Repair ends a fault.
type Repair = func() error

// NoRepair is the repair of a fault that is over by itself.
func NoRepair() error { return nil }

// For causes the fault, and repairs it after a time.
func (f Fault) For(ctx context.Context, s *Scene, victim *lab.Host, lasts time.Duration) error {
	repair, err := f.Begin(ctx, s, victim)
	if err != nil {
		return err
	}
	wait.Sleep(ctx, lasts)
	return errors.Join(ctx.Err(), repair())
}

// Faults of any host.
var (
	// Killed kills all programs. Their kernel closes their connections.
	Killed = Fault{"killed", kill}
	// Paused stops all programs, as if they hung. Their kernel still acknowledges data.
	Paused = HostFault("paused", (*lab.Host).Pause)
	// CutOff makes the switch drop all frames from and to the host.
	CutOff = HostFault("cut off", (*lab.Host).Isolate)
	// Unplugged is like CutOff, but the host's interface loses its carrier.
	Unplugged = HostFault("unplugged", (*lab.Host).Unplug)
	// PoweredOff ends all programs and connections, and no packet tells their peers.
	PoweredOff = Fault{"powered off", powerOff}
)

// Faults of a host that runs a gateway or a witness.
var (
	// DaemonKilled kills only the daemon, while the data plane and the child processes keep running. The repair restarts the
	// daemon, as systemd would.
	DaemonKilled = Fault{"daemon killed", killDaemon}
	// ShutDown asks the daemon to end, as `systemctl stop` does.
	ShutDown = Fault{"shut down", shutDown}
	// Reloaded runs `sttcp reload`, as the packages also do after an upgrade.
	Reloaded = command("reloaded", "reload")
	// Switchover moves the virtual IP of the IPv4 services to another gateway.
	Switchover = command("switchover", "switchover", "front4")
)

// HostFault makes a Fault from a function that needs only the victim host.
func HostFault(name string, begin func(*lab.Host) (Repair, error)) Fault {
	return Fault{name, func(_ context.Context, _ *Scene, victim *lab.Host) (Repair, error) { return begin(victim) }}
}

// PartedFrom partitions the network: the victim and the named hosts send their frames for each other to a wrong MAC address.
func PartedFrom(hosts ...string) Fault {
	return HostFault("parted from "+strings.Join(hosts, " and "), func(victim *lab.Host) (Repair, error) {
		set := func(state string) (err error) {
			const replace = "neigh replace %v dev eth0 %s"
			for _, name := range hosts {
				other := victim.Lab.Host(name)
				err = errors.Join(err, victim.IP(replace, other.Addr4(), state), other.IP(replace, victim.Addr4(), state))
			}
			return err
		}
		return func() error { return set("nud none") }, set("lladdr 02:00:00:00:00:99 nud permanent")
	})
}

func kill(ctx context.Context, s *Scene, victim *lab.Host) (Repair, error) {
	return func() error { return s.restart(ctx, victim) }, victim.KillAll()
}

func powerOff(ctx context.Context, s *Scene, victim *lab.Host) (Repair, error) {
	powerOn, err := victim.PowerOff()
	return func() error { return errors.Join(s.restart(ctx, victim), powerOn()) }, err
}

func killDaemon(ctx context.Context, s *Scene, victim *lab.Host) (Repair, error) {
	return func() error { return s.restart(ctx, victim) }, s.Node(victim.Name).Crash()
}

func shutDown(ctx context.Context, s *Scene, victim *lab.Host) (Repair, error) {
	node := s.Node(victim.Name)
	return func() error { return errors.Join(node.Wait(ctx), node.Restart()) }, node.Signal(unix.SIGTERM)
}

// command returns a Fault that runs `sttcp ARGS...` on the victim.
func command(name string, args ...string) Fault {
	return Fault{name, func(ctx context.Context, s *Scene, victim *lab.Host) (Repair, error) {
		_, err := s.Node(victim.Name).Command(ctx, args...)
		return NoRepair, err
	}}
}

// restart starts a host's programs after a fault has ended them.
func (s *Scene) restart(ctx context.Context, h *lab.Host) error {
	node := s.Node(h.Name)
	switch {
	case node == nil:
		return s.StartPrograms(ctx, h)
	case node.Running(): // the repair of an overlapping fault has started it
		return nil
	}
	return node.Restart()
}
