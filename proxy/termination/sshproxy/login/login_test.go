package login_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/sshproxy/login"
	"sttcp/proxy/types/conn"
)

func (f *fixture) wantLegs(what, got, want string) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("%s: legs at %q, want %q", what, got, want)
	}
}

func (g *gateway) wantLog(text string) {
	g.fixture.t.Helper()
	err := lab.Until(g.fixture.ctx, "a line in the log", func() error { // warnings are gathered for a moment
		if log := g.logged(); !strings.Contains(log, text) {
			return fmt.Errorf("the log lacks %q:\n%s", text, log)
		}
		return nil
	})
	if err != nil {
		g.fixture.t.Error(err)
	}
}

func (g *gateway) awaitSockets(want int) {
	g.fixture.t.Helper()
	err := lab.Until(g.fixture.ctx, "sockets to the servers", func() error {
		if got := g.openSockets(); got != want {
			return fmt.Errorf("%d are open, want %d", got, want)
		}
		return nil
	})
	if err != nil {
		g.fixture.t.Fatal(err)
	}
}

// withHook returns each way to log in. It calls hook in the middle: before the client sends its secret.
func (f *fixture) withHook(hook func()) map[string]*ssh.ClientConfig {
	password := func() string { hook(); return rig.SSHPassword }
	return map[string]*ssh.ClientConfig{
		"password":             f.as(rig.SSHUser, ssh.PasswordCallback(func() (string, error) { return password(), nil })),
		"keyboard-interactive": f.as(rig.SSHUser, answering(password)),
		"publickey":            f.as(rig.SSHUser, ssh.PublicKeys(hookedKey{f.keys.User, hook})),
	}
}

func TestPrimaryDecides(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	s1, s2 := b.servers[0], b.servers[1]
	b.startSSHD("", s1, s2)
	g := b.startGateway()
	for method, config := range b.withHook(func() {}) {
		b.wantLegs(method, g.legsOf(config), "s1 s2")
	}

	first, second := newKey(), newKey()
	b.write(".ssh/authorized_keys", lineOf(b.keys.User)+"\n"+lineOf(first), s1)
	b.write(".ssh/authorized_keys", lineOf(b.keys.User)+"\n"+lineOf(second), s2)
	b.wantLegs("the primary's key", g.legsOf(b.as(rig.SSHUser, ssh.PublicKeys(first))), "s1")
	b.wantLegs("the backup's key", g.legsOf(b.as(rig.SSHUser, ssh.PublicKeys(second))), "")
	b.wantLegs("the backup's key, then a common one", g.legsOf(b.as(rig.SSHUser, ssh.PublicKeys(second, b.keys.User))), "s1 s2")
	g.wantLog("backup disagrees")

	// The lines of SSHDLines would accept the certificate, so only the gateway can keep it from this backup.
	b.write("revoked", "", s1)
	b.write("revoked", lineOf(b.keys.User), s2)
	b.startSSHD("RevokedKeys /srv/revoked", s1, s2)
	b.wantLegs("revoked at the backup", g.legsOf(b.keys.ClientConfig()), "s1")
	revoke := func() { b.write("revoked", lineOf(b.keys.User), s1) }
	b.wantLegs("revoked after the query", g.legsOf(b.withHook(revoke)["publickey"]), "")

	for _, c := range []struct {
		refuses *lab.Host
		legs    string
	}{{s1, ""}, {s2, "s1"}} {
		b.startSSHD("", s1, s2)
		b.startSSHD("DenyUsers "+rig.SSHUser, c.refuses)
		for method, config := range b.withHook(func() {}) {
			b.wantLegs(method+" refused by "+c.refuses.Name, g.legsOf(config), c.legs)
		}
	}
	if strings.Contains(g.logged(), rig.SSHPassword) {
		t.Error("the log contains the password")
	}
	g.awaitSockets(0)
}

func TestServerLostDuringLogin(t *testing.T) {
	b := newFixture(t, "s1", "s2", "s3")
	s1, s2, s3 := b.servers[0], b.servers[1], b.servers[2]
	b.startSSHD("", s2, s3)
	g := b.startGateway()
	b.wantLegs("dead before", g.legsOf(b.keys.ClientConfig()), "s2 s3")
	b.wantLegs("one leg", b.startGateway(func(g *gateway) { g.legs = 1 }).legsOf(b.keys.ClientConfig()), "s2")
	for method, config := range b.withHook(func() { check(s1.KillAll()) }) {
		b.startSSHD("", s1)
		b.wantLegs("killed during "+method, g.legsOf(config), "s2")
	}
	killAll := func() { check(errors.Join(s2.KillAll(), s3.KillAll())) }
	b.wantLegs("all killed", g.legsOf(b.withHook(killAll)["password"]), "")
	if r := g.try(b.keys.ClientConfig()); r.end == nil || r.end.Reason != conn.EndRefused {
		t.Errorf("without servers: %+v, want EndNoServer", r)
	}
	g.awaitSockets(0)
}

func TestServerHangsDuringLogin(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	b.startSSHD("", b.servers...)
	for _, c := range []struct {
		hangs  *lab.Host
		method string // empty: it hangs before the login
		legs   string
	}{{b.servers[0], "", "s2"}, {b.servers[0], "publickey", "s2"}, {b.servers[1], "password", "s1"}} {
		g := b.startGateway()
		var repair func() error
		hang := func() {
			repair = must(c.hangs.Pause())
			g.lagLimit.Store(int64(time.Millisecond)) // only now, because a slow machine would lose a healthy leg
		}
		config := b.withHook(hang)[c.method]
		if config == nil {
			hang()
			config = b.keys.ClientConfig()
		}
		b.wantLegs(c.hangs.Name+" hangs "+c.method, g.legsOf(config), c.legs)
		g.awaitSockets(0)
		check(repair())
	}
}

// TestLoginLeavesServerThatGoesDown pauses the first server. The server resumes long before lag.limit, so it has a leg if the login
// has waited for it.
func TestLoginLeavesServerThatGoesDown(t *testing.T) {
	for name, c := range map[string]struct {
		method     string // empty: the server pauses before the login
		legs       int
		isStateful bool
		isShort    bool // the pause counts as a short outage
		down       []uint16
		want       string
	}{
		"one leg":            {legs: 1, down: []uint16{0}, want: "s2"},
		"two legs":           {legs: 2, down: []uint16{0}, want: "s2"},
		"during the login":   {method: "password", legs: 2, down: []uint16{0}, want: "s2"},
		"slow, but up":       {legs: 2, want: "s1 s2"},
		"all servers fail":   {legs: 2, down: []uint16{0, 1}, want: "s1 s2"},
		"the other one down": {legs: 1, down: []uint16{1}, want: "s1"},
		"short, two legs":    {legs: 2, isShort: true, down: []uint16{0}, want: "s1 s2"},
		"short, one leg":     {legs: 1, isShort: true, down: []uint16{0}, want: "s2"},
		"stateful":           {legs: 2, isStateful: true, down: []uint16{0}, want: "s1 s2"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, "s1", "s2")
			b.startSSHD("", b.servers...)
			g := b.startGateway(func(g *gateway) {
				g.legs, g.options.KeepsData = c.legs, c.isStateful
				if c.isShort {
					g.prepare = func(a *login.Acceptor) { a.TolerateOutage(time.Minute) }
				}
			})
			var outage sync.WaitGroup
			defer outage.Wait()
			pause := func() {
				resume := must(b.servers[0].Pause())
				outage.Go(func() {
					time.Sleep(500 * time.Millisecond)
					g.markDown(c.down...)
					time.Sleep(4 * time.Second)
					check(resume())
				})
			}
			config := b.withHook(pause)[c.method]
			if config == nil {
				pause()
				config = b.keys.ClientConfig()
			}
			b.wantLegs(name, g.legsOf(config), c.want)
		})
	}
}

func TestBackupDoesNotOverruleDelayedRefusal(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	s1, s2 := b.servers[0], b.servers[1]
	b.startSSHD("DenyUsers "+rig.SSHUser, s1)
	b.startSSHD("", s2)
	g := b.startGateway()
	delayPrimary := func() {
		repair := must(s1.Pause())
		g.lagLimit.Store(1)
		go func() {
			defer repair()
			_ = lab.Until(b.ctx, "the login at the backup", func() error {
				if log, _ := os.ReadFile(s2.File("sshd.log")); !strings.Contains(string(log), "Accepted password") {
					return errors.New("not yet")
				}
				return nil
			})
		}()
	}
	b.wantLegs("delayed refusal", g.legsOf(b.withHook(delayPrimary)["password"]), "")
}

func TestUnknownHostKeyGetsNoSecret(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	b.startSSHD("", b.servers...)
	for name, known := range map[string][]ssh.PublicKey{
		"another key":  {newKey().PublicKey()},
		"another type": {must(login.NewSecurityKey(0)).PublicKey()},
		"no key":       nil,
	} {
		g := b.startGateway(func(g *gateway) {
			usual := g.keys.ServerKeys
			g.keys.ServerKeys = func(address netip.AddrPort, hostName string) []ssh.PublicKey {
				if address == sshAddress(b.servers[0]) {
					return known
				}
				return usual(address, hostName)
			}
		})
		b.wantLegs(name, g.legsOf(b.as(rig.SSHUser, ssh.Password(rig.SSHPassword))), "s2")
		g.wantLog("unknown host key")
	}
}

func TestClientSeesServersBannerAndMethods(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	b.write("banner", "welcome\n", b.servers...)
	b.startSSHD("Banner /srv/banner\nPasswordAuthentication no\nMatch User root\nKbdInteractiveAuthentication no", b.servers...)
	withKey, withoutKey := b.startGateway(), b.startGateway(func(g *gateway) { g.keys.LoginKey = nil })
	for _, c := range []struct {
		gateway    *gateway
		user, want string
	}{
		{withKey, rig.SSHUser, "welcome\nkeyboard-interactive,publickey"},
		{withKey, "root", "welcome\npublickey"},
		{withoutKey, rig.SSHUser, "welcome\nkeyboard-interactive"},
		{withoutKey, "root", "welcome\nsttcp: the gateway cannot relay any of the server's methods [\"publickey\"]\r\n"},
	} {
		var got string
		config := b.as(c.user)
		config.BannerCallback = func(text string) error { got += text; return nil }
		config.AuthCallback = func(state *ssh.ClientAuthContext) (ssh.AuthMethod, error) {
			got += strings.Join(slices.Sorted(slices.Values(state.AllowedMethods)), ",")
			return nil, errors.New("enough")
		}
		if c.gateway.try(config); got != c.want {
			t.Errorf("%s got %q, want %q", c.user, got, c.want)
		}
	}
	// OpenSSH's client accepts the partial success with which the gateway changes its methods.
	host, port, _ := net.SplitHostPort(withKey.address)
	out, err := b.client.Run(b.ctx, "ssh", append(b.keys.ClientOptions(), "-p", port, host, "echo hello")...)
	if out != "welcome\nhello\n" {
		t.Errorf("ssh: %q, %v", out, err)
	}
}

func TestWrongPasswordsDelayOnlyTheirAddress(t *testing.T) {
	b := newFixture(t, "s1")
	b.startSSHD("", b.servers...)
	g := b.startGateway(func(g *gateway) { g.prepare = (*login.Acceptor).FreezeGuesses })
	right := b.as(rig.SSHUser, ssh.Password(rig.SSHPassword))

	const maxAuthTries = 6 // sshd's
	tries := 0
	endless := ssh.RetryableAuthMethod(answering(func() string { tries++; return "barley" }), 0)
	if r := g.try(b.as(rig.SSHUser, endless)); tries != maxAuthTries || r.end.Reason != conn.EndLoginRefused {
		t.Errorf("%d tries and %+v, want %d and EndLoginRefused", tries, r.end, maxAuthTries)
	}
	g.try(b.as(rig.SSHUser, ssh.RetryableAuthMethod(ssh.Password("barley"), login.GuessBurst-maxAuthTries-1)))
	b.wantLegs("the last guess", g.legsOf(right), "s1")
	b.wantLegs("its refund", g.legsOf(b.as(rig.SSHUser, typing(rig.SSHPassword))), "s1")
	b.wantLegs("the second refund", g.legsOf(right), "s1")
	g.try(b.as(rig.SSHUser, ssh.Password("barley")))

	socket := must(b.client.Dial(b.ctx, "tcp", g.address))
	sent := make(chan struct{})
	go ssh.NewClientConn(socket, g.address, b.withHook(func() { close(sent) })["password"])
	<-sent
	b.wantLegs("a key", g.legsOf(b.keys.ClientConfig()), "s1")
	must(b.dialFrom(b.servers[0], g.address, right)).Close()
	b.wantLegs("another address", (<-g.results).servers, "s1")
	if len(g.results) > 0 {
		t.Fatalf("a password beyond the bound was tried: %+v", <-g.results)
	}
	socket.Close()
	b.wantLegs("the waiting client has gone", (<-g.results).servers, "")
}

func TestStalledLoginsLeaveRoomAtServers(t *testing.T) {
	b := newFixture(t, "s1")
	b.startSSHD("", b.servers...)
	g := b.startGateway(func(g *gateway) { g.prepare = (*login.Acceptor).IdleAtOnce })
	const clients = login.MaxIdlers + 3
	stalled, goOn := make(chan struct{}), make(chan struct{})
	var wg sync.WaitGroup
	for range clients {
		wg.Go(func() {
			c, err := b.dial(g.address, b.withHook(func() { stalled <- struct{}{}; <-goOn })["password"])
			if err != nil {
				t.Errorf("a stalled login could not go on: %v", err)
				return
			}
			c.Close()
		})
		<-stalled
	}
	g.awaitSockets(login.MaxIdlers)
	must(b.dial(g.address, b.keys.ClientConfig())).Close()
	close(goOn)
	wg.Wait()
	g.awaitSockets(0)
}

// TestFullServerCostsNoLeg fills one server's MaxStartups: first through the gateway, which can make room, and then directly.
func TestFullServerCostsNoLeg(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	b.startSSHD("", b.servers[0])
	b.startSSHD("MaxStartups 2", b.servers[1])
	g := b.startGateway(func(g *gateway) { g.prepare = (*login.Acceptor).IdleAtOnce })
	stalled := make(chan struct{})
	stall := func(address string) {
		go b.dial(address, b.withHook(func() { stalled <- struct{}{}; <-b.ctx.Done() })["password"])
		<-stalled
	}
	stall(g.address)
	stall(g.address)
	b.wantLegs("after prompts through the gateway", g.legsOf(b.keys.ClientConfig()), "s1 s2")

	b.startSSHD("MaxStartups 1", b.servers[1])
	stall(sshAddress(b.servers[1]).String())
	impatient := b.startGateway(func(g *gateway) { g.prepare = (*login.Acceptor).GiveUpAtOnce })
	if r := impatient.try(b.keys.ClientConfig()); r.end == nil || !strings.Contains(r.end.Detail, "unfinished logins") {
		t.Errorf("after a direct prompt: %+v", r)
	}
}

// TestSecondKeyExchangeBeforeLogin has a client that makes the gateway sign again and again.
func TestSecondKeyExchangeBeforeLogin(t *testing.T) {
	b := newFixture(t, "s1")
	b.startSSHD("", b.servers...)
	config := b.as(rig.SSHUser, ssh.Password(strings.Repeat("x", 300)), ssh.PublicKeys(b.keys.User))
	g := b.startGateway()
	b.wantLegs("one key exchange", g.legsOf(config), "s1")
	config.RekeyThreshold = 256
	b.wantLegs("several", g.legsOf(config), "")
}

func TestLongLoginIsEnded(t *testing.T) {
	b := newFixture(t, "s1")
	b.startSSHD("", b.servers...)
	long := ssh.Password(strings.Repeat("x", login.MaxLoginBytes))
	b.wantLegs("a long password first", b.startGateway().legsOf(b.as(rig.SSHUser, long, ssh.PublicKeys(b.keys.User))), "")
}

func TestProbe(t *testing.T) {
	b := newFixture(t, "s1")
	server := sshAddress(b.servers[0])
	want := func(what string, want login.ProbeVerdict, change func(*keys.SSH)) {
		probed := b.gatewayKeys()
		change(probed)
		dial := func(ctx context.Context) (net.Conn, error) { return b.client.Dial(ctx, "tcp", server.String()) }
		if got, err := login.Probe(b.ctx, dial, server, probed); got.Verdict != want {
			t.Errorf("%s: verdict %d (%v), want %d", what, got.Verdict, err, want)
		}
	}
	usual := func(*keys.SSH) {}
	want("no sshd", login.Unknown, usual)
	b.startSSHD("", b.servers...)
	want("the lines", login.Ready, usual)
	want("no login key", login.Ready, func(k *keys.SSH) { k.LoginKey = nil })
	want("another host key", login.UnknownHostKey, func(k *keys.SSH) {
		k.ServerKeys = func(netip.AddrPort, string) []ssh.PublicKey { return []ssh.PublicKey{newKey().PublicKey()} }
	})
	anotherLoginKey := func(k *keys.SSH) { k.LoginKey = newKey() }
	want("another login key", login.LinesMissing, anotherLoginKey)
	g := b.startGateway(func(g *gateway) { anotherLoginKey(g.keys) })
	b.wantLegs("another login key", g.legsOf(b.keys.ClientConfig()), "")
	g.wantLog("sttcp sshd-config")
	b.write("login.pub", lineOf(g.keys.LoginKey), b.servers...)
	b.startSSHD(`TrustedUserCAKeys /srv/login.pub
AuthorizedPrincipalsCommandUser %u
AuthorizedPrincipalsCommand /usr/bin/cut -d " " -f 2 %h/.ssh/authorized_keys`, b.servers...)
	b.wantLegs("the key as principal", g.legsOf(b.keys.ClientConfig()), "s1")
	assumed := must(login.AssumeSSHDConfig(login.DefaultAuthorizedKeys))
	b.startSSHD(must(login.SSHDLines(nil, b.keys.Login.PublicKey(), assumed)), b.servers...)
	want("an assumed path", login.PathAssumed, usual)
	b.startSSHD("PubkeyAuthentication no", b.servers...)
	want("no public keys", login.NoPublicKeys, usual)
}
