package termination

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// Clients that send nothing, not even keep-alives, learn that their connections have died with the gateway.
func TestReadersGetResetAfterTakeover(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	site := w.NewSite("site")
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) { return rig.StartSSHD(ctx, h, keys, "") })
	w.Serve((&world.WebDialog{Directives: site.Nginx()}).Serve)
	startInTurn(w, rig.Config{Voters: []string{"g1", "g2"}, Timing: world.UsualTiming(), Services: []rig.Service{
		{Name: "ssh", Ports: "22", Extra: keys.Termination(2)},
		{Name: "encrypted", Ports: "443", Extra: site.TerminationTo(site)},
		{Name: "plain", Ports: "444", IPv6: true, Servers: world.PlainServers, Extra: site.Termination()},
	}})
	active, standby := w.Roles()

	socket := w.Dial(lab.VIP4, 22)
	login, _, requests, err := ssh.NewClientConn(socket.TCPConn, "", keys.ClientConfig())
	w.Must(err)
	go ssh.DiscardRequests(requests)
	encrypted := w.DialTLS(site, lab.VIP4, 443)
	w.Must((&world.WebDialog{Address: lab.VIP4}).Ask(encrypted, 1))
	plain := w.DialTLS(site, lab.VIP6, 444)
	for _, c := range []*rig.Conn{socket, encrypted, plain} {
		w.WaitReplicated(c)
		w.Must(c.SetKeepAlive(false), c.SetDeadline(time.Now().Add(world.Patience)))
	}

	w.Cause(rig.PoweredOff, active.Host)
	ends := map[string]error{"ssh": login.Wait()}
	_, ends["encrypted"] = io.ReadAll(encrypted.Reader)
	_, ends["plain"] = io.ReadAll(plain.Reader)
	for service, err := range ends {
		if !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("the client of service %s reads %v, want a reset", service, err)
		}
	}
	w.Gateway = standby
	for _, c := range []*rig.Conn{socket, encrypted, plain} {
		w.Until("the successor's line", func() error { return w.Logged("connection lost in a takeover", c.LocalAddr().String()) })
	}
	w.Until("the end of the legs", func() error { return w.Logged("connection ended", "service=plain", "end=virtual_ip_moved") })
}

// startInTurn starts one gateway after the other. Gateways that start together may each get one of two virtual IPs.
func startInTurn(w *world.World, c rig.Config) {
	w.Helper()
	for _, host := range c.Voters {
		w.Must(w.Start(w.Ctx, c, host))
	}
}
