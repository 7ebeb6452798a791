package proof

import (
	"errors"
	"io"
	"syscall"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// differing returns a connection on which the primary s1 and the backup s2 have got different requests. The
// gateway has found that their responses differ.
func differing(t *testing.T, primary, backup string) (*world.World, *rig.Conn) {
	t.Helper()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7000))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "app", Ports: "7000"}}})
	c := w.Dial(lab.VIP4, 7000)
	w.Must(c.SetKeepAlive(false))
	w.Must(c.Send("@s1 %s\n@s2 %s", primary, backup))
	w.Until("the comparison", func() error { return w.Logged("responses differ", "client="+c.LocalAddr().String()) })
	return w, c
}

// TestIrreplaceablePrimary cuts the primary off within a response that the backup cannot continue. As on a direct
// connection, the client must get the rest when the primary returns.
func TestIrreplaceablePrimary(t *testing.T) {
	t.Parallel()
	w, c := differing(t, "send 300000 3s 1", "send 300000 3s 2")
	want := content.Content{Seed: 1, Size: 300000}
	received := make(chan error, 1)
	go func() { received <- want.Check(io.LimitReader(c.Reader, want.Size)) }()
	repair, err := w.Lab.Host("s1").Unplug()
	w.Must(err)
	w.WaitStates("s1 down, s2 up")
	w.Must(w.Dial(lab.VIP4, 7000).Ask("say new", "new"))
	w.Must(repair())
	w.Must(<-received)
}

// TestShorterResponse takes the primary out after the backup has given another, shorter response. No server
// has more to send, so only a RST keeps the client from waiting for ever.
func TestShorterResponse(t *testing.T) {
	t.Parallel()
	w, c := differing(t, "say accepted-please-wait", "say rejected")
	_, err := c.ReadLine()
	w.Must(err)
	w.Until("a difference", func() error {
		if w.Service("app").ProtectedConnections > 0 {
			return errors.New("the connection is protected")
		}
		return nil
	})
	w.Refused("1 that no other server can continue", "server", "maint", "s1")
	w.Operate("server", "maint", "s1", "--yes")
	if line, err := c.ReadLine(); !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("instead of a reset the client got %q, %v", line, err)
	}
	w.Until("the end", func() error { return w.Logged("connection ended", "end=servers_out") })
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if st.Services[0].FailedConnections != 1 || st.Servers[0].FailedConnections != 1 {
		t.Errorf("the failure does not count for the service and for s1: %+v, %+v", st.Services, st.Servers)
	}
}

// TestDivergedBackupLeaves checks that the backup loses the connection at the first difference, so that it does not get the
// client's replies to the other server's prompts.
func TestDivergedBackupLeaves(t *testing.T) {
	t.Parallel()
	w, c := differing(t, "say one", "say two")
	line, err := c.ReadLine()
	if err != nil || line != "one" {
		t.Fatalf("got %q, %v", line, err)
	}
	w.Must(c.Ask("say more", "more"))
	w.WaitLegs(c, "s1")
	w.AwaitStatusOf(c, "the reason", func(s status.Connection) bool { return s.Risk == inventory.Differs })
	w.WaitStates("s1 up, s2 up")
}

// TestLongDifferentResponse kills the primary more than 2 GiB after a difference, where sequence numbers no longer
// show which of two places comes first. The client must not get the backup's data.
func TestLongDifferentResponse(t *testing.T) {
	if !labtest.Full() {
		t.Skip("it keeps both cores busy; STTCP_FULL=1 runs it")
	}
	t.Parallel()
	w, c := differing(t, "send 2400000000 0s 1", "send 2400000000 0s 2")
	check := content.Content{Seed: 1, Size: 2400000000}.Checker()
	_, err := io.CopyN(check, c.Reader, 2200000000)
	w.Must(err)
	_, err = w.Gateway.Command(w.Ctx, "server", "maint", "s1", "--yes")
	w.Must(errors.Join(err, w.Servers["s1"].Kill()))
	if _, err := io.Copy(check, c.Reader); errors.Is(err, content.ErrWrong) {
		t.Fatal(err)
	}
}

// TestSignOfEncryptionOnlyExplains sends responses that begin like TLS and like SSH. While both servers send the same bytes, later
// connections keep their backup. When the bytes differ, the status names the handshake.
func TestSignOfEncryptionOnlyExplains(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7000))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "app", Ports: "7000"}}})
	wantProtected := func(response string) {
		c := w.Dial(lab.VIP4, 7000)
		w.Must(c.Ask("say "+response, response))
		w.Until("a protected connection", func() error { return w.ProtectedBy(c, "s1", "s2") })
	}
	wantProtected("\x16\x03\x03\x01\x01\x02")
	wantProtected("SSH-2.0")
	w.Must(w.Dial(lab.VIP4, 7000).Ask("@s1 say SSH-s1\n@s2 say SSH-s2", "SSH-s1"))
	w.WaitFinding(status.Unprotected, "TLS or SSH")
	wantProtected("plain")
}

// TestStatusRemembersDifference reloads the gateway after a difference: first with the same file, and then with a mask.
func TestStatusRemembersDifference(t *testing.T) {
	t.Parallel()
	const difference = "responses differed at"
	w, c := differing(t, "say one", "say two")
	w.WaitFinding(status.Unprotected, difference)
	w.Must(c.Close())
	w.WaitNoConnections()
	config := rig.Config{Services: []rig.Service{{Name: "app", Ports: "7000"}}}
	w.Reload(config)
	w.WaitFinding(status.Unprotected, difference)

	config.Services[0].Extra = "compare: {mask: [one|two]}"
	w.Reload(config)
	w.WaitFinding(status.Unverified, difference)
}

// TestMaskedResponsesStayProtected asks for the status right after each masked response, when the daemon may not have sent its
// verdict yet.
func TestMaskedResponsesStayProtected(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "masked", Ports: "7", Extra: `compare: {mask: ['host=\w+']}`}}})
	c := w.Dial(lab.VIP4, 7)
	for range 300 {
		w.Must(c.Send("name"))
		_, err := c.ReadLine()
		w.Must(err)
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		if st.Services[0].ProtectedConnections != 1 {
			t.Fatalf("the connection does not count as protected: %v", st.Findings)
		}
	}
}
