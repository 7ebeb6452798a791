package host

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/takeover/vip"
)

// slowPlane keeps a processor busy for 10 ms in each call. Its first calls leave interfaces for the next.
type slowPlane struct {
	calls, batches int
	missing        []string
}

func (p *slowPlane) PrepareHost() ([]string, error) {
	for busy := time.Duration(0); busy < 10*time.Millisecond; {
		busy += processorTimeOf(func() { _ = strings.Repeat("x", 1<<16) })
	}
	if p.calls++; p.calls < p.batches {
		return nil, datapath.ErrMoreInterfaces
	}
	return p.missing, nil
}

func (*slowPlane) FollowHost(*configs.VirtualIP) error { return nil }

func (*slowPlane) WithWanted(func([]vip.Addr)) {}

// restoreForASecond runs the restore loop on a simulated clock. The host changes once in each of the first milliseconds.
func restoreForASecond(t *testing.T, plane *slowPlane, changes int) (logged string) {
	var log strings.Builder
	synctest.Test(t, func(*testing.T) {
		a := &Addresses{log: slog.New(slog.NewTextHandler(&log, nil)), changed: make(chan string, 1)}
		a.followed.Store(&configs.Config{})
		a.addressFuncs.Sweep = time.Hour
		defer a.StartRestoring(plane, plane)()
		for i := range 1000 {
			if i < changes {
				a.signalChange("")
			}
			time.Sleep(time.Millisecond)
		}
	})
	return log.String()
}

func TestRestoreRests(t *testing.T) {
	plane := &slowPlane{}
	if restoreForASecond(t, plane, 1000); plane.calls < 1 || plane.calls > 4 {
		t.Errorf("1000 changes have caused %d rounds", plane.calls)
	}
}

// However often an interface is created again, it gets the data plane at once. Only the log is limited.
func TestRestoreNeverBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		plane := &slowPlane{missing: []string{"data plane on eth0"}}
		a := &Addresses{log: slog.New(slog.NewTextHandler(&log, nil)), changed: make(chan string, 1)}
		a.followed.Store(&configs.Config{})
		a.addressFuncs.Sweep = time.Millisecond // the longest rest
		stop := a.StartRestoring(plane, plane)
		time.Sleep(3 * firstWarnings * time.Millisecond)
		stop()
		if lines := strings.Count(log.String(), "\n"); plane.calls <= firstWarnings || lines != firstWarnings {
			t.Errorf("%d rounds have logged %d lines", plane.calls, lines)
		}
	})
}

func TestRestoreAttachesAllInterfaces(t *testing.T) {
	plane := &slowPlane{batches: 10}
	if logged := restoreForASecond(t, plane, 1); plane.calls != plane.batches || logged != "" {
		t.Errorf("%d rounds for %d batches; log: %s", plane.calls, plane.batches, logged)
	}
}

// leasingPlane gives the host an address just after the first PrepareHost has read the routes.
type leasingPlane struct {
	slowPlane
	addresses      []configs.VIPAddress
	routed, served int // the number of addresses that PrepareHost and FollowHost have seen
}

func (p *leasingPlane) PrepareHost() ([]string, error) {
	p.routed = len(p.addresses)
	p.addresses = []configs.VIPAddress{{Address: netip.MustParseAddr("10.9.0.77"), Interface: "eth0"}}
	return nil, nil
}

func (p *leasingPlane) FollowHost(v *configs.VirtualIP) error {
	p.served = len(v.Addresses)
	return nil
}

func TestAddressIsServedOnlyWithRoutes(t *testing.T) {
	plane := &leasingPlane{}
	a := &Addresses{log: slog.New(slog.DiscardHandler)}
	a.followed.Store(&configs.Config{VirtualIPs: []configs.VirtualIP{{IsHost: true}}})
	a.addressFuncs.OfHost = func() ([]configs.VIPAddress, error) { return plane.addresses, nil }
	for round := range 2 {
		if _, _, err := a.restore(plane, plane); err != nil || plane.routed != round || plane.served != round {
			t.Errorf("round %d has routes for %d addresses, and serves %d; error: %v", round, plane.routed, plane.served, err)
		}
	}
}
