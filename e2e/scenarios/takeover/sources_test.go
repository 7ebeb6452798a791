package takeover

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestSourceAddresses adds source addresses to a running cluster, moves them with the virtual IP, and removes them.
func TestSourceAddresses(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	first, second := d.Roles()
	source := lab.VIP4.Next()
	line := fmt.Appendf(nil, "    source_addresses: [%v]\n", source)
	reload := func(old, new []byte, standby, active *rig.Gateway) {
		t.Helper()
		for _, d.Gateway = range []*rig.Gateway{standby, active} {
			text, err := os.ReadFile(d.Gateway.File)
			d.Must(errors.Join(err, os.WriteFile(d.Gateway.File, bytes.Replace(text, old, new, 1), 0o644)))
			d.Operate("reload")
		}
		if now, _ := d.Roles(); now != active {
			t.Fatal("the reload has moved the virtual IP")
		}
	}
	wantSourceAt := func(owners ...*rig.Gateway) {
		t.Helper()
		for _, g := range d.Gateways {
			d.Until("the source address to move", func() error {
				return g.Host.Do(func() error {
					own, err := net.InterfaceAddrs()
					has := slices.ContainsFunc(own, func(a net.Addr) bool { return a.String() == source.String()+"/32" })
					if has != slices.Contains(owners, g) {
						return fmt.Errorf("%s has it: %v", g.Host.Name, has)
					}
					return err
				})
			})
		}
	}
	services := []byte("    services:\n")
	reload(services, slices.Concat(line, services), second, first)
	wantSourceAt(first)

	var all []*rig.Conn
	for range 40 {
		all = append(all, d.Dial(lab.VIP4, world.EchoPort))
		d.Must(all[len(all)-1].Ask("say one", "one"))
	}
	d.Cause(rig.Switchover, first.Host)
	d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
	wantSourceAt(second)
	for _, c := range all {
		d.Must(c.Ask("say two", "two"))
	}

	reload(line, nil, first, second)
	wantSourceAt()
	d.Must(d.Logged("reset the connections of a removed address", source.String()))
	bySource := map[netip.Addr]int{}
	for _, c := range all {
		if err := c.Ask("say three", "three"); errors.Is(err, unix.ECONNRESET) {
			bySource[source]++
		} else {
			d.Must(err)
			bySource[lab.VIP4]++
		}
	}
	if len(bySource) != 2 {
		t.Errorf("the connections had the sources %v, want both", bySource)
	}
}
