package host

import (
	"errors"
	"io"
	"net/netip"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestInterfaceMadeAgain recreates the gateway's interface. New and existing connections must then work, also
// after a crash of the gateway.
func TestInterfaceMadeAgain(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "svc", Ports: "7"}, {Name: "svc6", Ports: "7", IPv6: true, Extra: "source: client"}}})
	w.Route(world.Clients6, "s1", "s2")
	vips := []netip.Addr{lab.VIP4, lab.VIP6}
	var conns []*rig.Conn
	for _, vip := range vips {
		c := w.Dial(vip, 7)
		w.Echoes(c)
		conns = append(conns, c)
	}
	g1 := w.Lab.Host("g1")
	w.Must(g1.IP("link delete eth0"))
	w.Must(g1.Plug())
	for _, vip := range vips {
		w.Until("a new client to be served at "+vip.String(), func() error {
			c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(vip, 7))
			if err != nil {
				return err
			}
			conns = append(conns, c)
			return errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Ask("say hello", "hello"))
		})
	}
	w.Must(w.Gateway.Crash())
	w.RestartGateway("s1 up, s2 up, s1 up, s2 up")
	for _, c := range conns {
		w.Echoes(c)
		w.Must(c.HangUp())
	}
	w.StopGateway()
}

// TestAddressComesLate starts the gateway before its host has an address, as at boot with slow DHCP.
func TestAddressComesLate(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	g1 := w.Lab.Host("g1")
	w.Must(g1.IP("addr flush dev eth0"))
	w.Must(w.Launch(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}}))
	w.Must(w.Gateway.Until(w.Ctx, "the start", func(admin.Status) error { return nil }))
	w.Must(g1.IP("addr add %v/24 dev eth0\nroute add default via 10.9.0.254", g1.Addr4()))
	w.Must(w.WaitUp(w.Ctx))
	w.Echoes(w.Dial(lab.VIP4, 7))
}

// TestSmallerMTU checks that new clients get small segments soon after the MTU of the gateway's interface was lowered.
func TestSmallerMTU(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{NoOffloads: true})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	w.Must(w.Lab.Host("g1").IP("link set eth0 mtu 1300"))
	w.Until("a download through the smaller MTU", func() error {
		c := w.Dial(lab.VIP4, 7)
		defer c.Close()
		w.Must(c.SetDeadline(time.Now().Add(time.Second)))
		if err := c.Send("send %d 0s 0", 1<<20); err != nil {
			return err
		}
		_, err := io.CopyN(io.Discard, c, 1<<20)
		return err
	})
}
