package guard

import (
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/takeover/vip"
)

// TestMustYield checks that the guard yields only to a conflict that lasts, and with a router only to a new one.
// TestDeadGatewayReturns in e2e causes one.
func TestMustYield(t *testing.T) {
	for replies, want := range map[string]bool{ // one character a second; x: another host answers; r: a router does
		"......": false,
		"rrrrrr": false,
		"..rrrr": true,
		"xxxx":   true,
		"..xxx":  false,
		"..xxxx": true,
		".xx.xx": false,
	} {
		var w addressHistory
		got := false
		for second, reply := range replies {
			got = w.mustYield(time.Unix(int64(second), 0), reply != '.', reply == 'r', 3*time.Second)
		}
		if got != want {
			t.Errorf("%s: %t, want %t", replies, got, want)
		}
	}
}

// TestSuspend checks that the guard acts only while no daemon runs.
func TestSuspend(t *testing.T) {
	dir := t.TempDir()
	act := func() error {
		return unlessSuspended(filepath.Join(dir, fileName), func(io.Reader) error { return nil })
	}
	daemon, err := Suspend(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	if act() == nil {
		t.Error("the guard acts beside a daemon")
	}
	if err := daemon.Close(); err != nil {
		t.Fatal(err)
	}
	if err := act(); err != nil {
		t.Errorf("the guard does not act without a daemon: %v", err)
	}
}

func TestListOfLaterBuild(t *testing.T) {
	path := filepath.Join(t.TempDir(), fileName)
	if err := os.WriteFile(path, []byte(`[{"added":1,"patience":7}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	if vips, err := readList(path); err != nil || len(vips) != 1 || vips[0].Timeout != 7 {
		t.Errorf("%+v, %v", vips, err)
	}
}

func TestRemovesOnlyExpiringAddress(t *testing.T) {
	host := labtest.EmptyHost(t)
	labtest.Must(t, host.IP("link add eth0 type veth peer name peer"))
	for name, tc := range map[string]struct {
		lifetime, grace time.Duration
		daemonRuns      bool
		stays           bool
	}{
		"after a crash":            {time.Minute, 2 * time.Minute, false, false},
		"the daemon has restarted": {time.Minute, 2 * time.Minute, true, true},
		"a planned restart":        {time.Hour, 2 * time.Minute, false, true},
		"no lifetime":              {vip.Forever, 2 * time.Minute, false, true},
		"an earlier daemon's list": {time.Minute, 0, false, true},
	} {
		dir := t.TempDir()
		v := VirtualIP{Addrs: []vip.Addr{{Address: netip.MustParseAddr("10.9.0.100"), Interface: "eth0"}}, Grace: tc.grace}
		daemon, err := Suspend(dir, nil)
		labtest.Must(t, err)
		if tc.daemonRuns {
			defer daemon.Close()
		} else {
			labtest.Must(t, daemon.Close())
		}
		var stays bool
		labtest.Must(t, host.Do(func() (err error) {
			if err := vip.EnsureFor(v.Addrs, tc.lifetime); err != nil {
				return err
			}
			v.removeIfExpiring(filepath.Join(dir, fileName))
			stays, err = vip.Has(v.Addrs)
			return err
		}))
		if stays != tc.stays {
			t.Errorf("%s: the host has the address: %t, want %t", name, stays, tc.stays)
		}
	}
}
