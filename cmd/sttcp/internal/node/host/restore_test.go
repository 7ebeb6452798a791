package host

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/takeover/vip"
)

// slowPlane keeps a processor busy for 10 ms in each call. Its first calls leave interfaces for the next.
type slowPlane struct{ calls, batches int }

func (p *slowPlane) PrepareHost() ([]string, error) {
	for busy := time.Duration(0); busy < 10*time.Millisecond; {
		busy += processorTimeOf(func() { _ = strings.Repeat("x", 1<<16) })
	}
	if p.calls++; p.calls < p.batches {
		return nil, datapath.ErrMoreInterfaces
	}
	return nil, nil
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

func TestRestoreAttachesAllInterfaces(t *testing.T) {
	plane := &slowPlane{batches: 10}
	if logged := restoreForASecond(t, plane, 1); plane.calls != plane.batches || logged != "" {
		t.Errorf("%d rounds for %d batches; log: %s", plane.calls, plane.batches, logged)
	}
}
