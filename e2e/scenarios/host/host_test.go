package host

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// knock begins a connection from the client, and does not wait long for a response.
func knock(w *world.World, to netip.Addr, port uint16) {
	soon, cancel := context.WithTimeout(w.Ctx, 20*time.Millisecond)
	defer cancel()
	if c, err := w.Lab.Host(world.ClientHost).Dial(soon, "tcp", netip.AddrPortFrom(to, port).String()); err == nil {
		_ = c.Close()
	}
}

// TestIPsecPolicy adds policies without keys for the client's network and for one server. The data plane must send nothing there,
// and serve other clients by the other server.
func TestIPsecPolicy(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "client")
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}, {Name: "svc6", Ports: "7", IPv6: true}}})
	g1, s2 := w.Lab.Host("g1"), w.Lab.Host("s2")
	forbidden := []string{world.Clients4, world.Clients6, s2.Addr4().String() + "/32", s2.Addr6().String() + "/128"}
	for _, to := range forbidden {
		w.Must(g1.IP("xfrm policy add src %v dst %s dir out tmpl proto esp", world.VIP(strings.Contains(to, ":")), to))
	}
	rules := func() string {
		out, err := g1.Run(w.Ctx, "sh", "-c", "ip rule; ip -6 rule")
		w.Must(err)
		return out
	}
	w.Until("a rule for each policy", func() error {
		if all := rules(); strings.Count(all, "lookup 7974") != len(forbidden) {
			return errors.New(all)
		}
		return nil
	})
	sent := labtest.Capture(t, g1)
	for _, to := range []netip.Addr{lab.VIP4, lab.VIP6} {
		knock(w, to, 7)
		c, err := rig.Dial(w.Ctx, w.Lab.Host("client"), netip.AddrPortFrom(to, 7))
		w.Must(err)
		w.Must(errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Ask("say hello", "hello"), c.Close()))
	}
	for _, p := range sent.Packets() {
		if p.Layer(layers.LayerTypeTCP) == nil {
			continue
		}
		from, to := p.NetworkLayer().NetworkFlow().Endpoints()
		isForbidden := func(network string) bool {
			return netip.MustParsePrefix(network).Contains(netip.MustParseAddr(to.String()))
		}
		if strings.HasSuffix(from.String(), "100") && slices.ContainsFunc(forbidden, isForbidden) {
			t.Fatalf("plaintext has left: %v", p)
		}
	}
	w.WaitFinding(status.HostSetting, "IPsec, so service svc6 does not serve")

	w.Must(g1.IP("xfrm policy delete src %v dst %s dir out", lab.VIP4, world.Clients4))
	w.Must(w.Dial(lab.VIP4, 7).HangUp())
	_, err := w.Gateway.Command(w.Ctx, "reload")
	w.Must(err)
	w.Until("the next daemon to name the policy", func() error { return w.Logged("level=WARN", "requires for server s2") })
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.Must(w.Gateway.Signal(unix.SIGINT)) // closes the connections that wait for s2
	w.Must(w.Gateway.Wait(w.Ctx))
	if left := rules(); strings.Contains(left, "173") {
		t.Errorf("rules are left:\n%s", left)
	}
}

// TestHostOfContainers has what a container runtime does to a host: new interfaces, and DNAT.
func TestHostOfContainers(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	addInterfaces(w)
	translateClients(w)
	w.CheckNoErrors()
	if w.Logged("restored objects") == nil {
		t.Error("a new interface has caused a warning")
	}
}

// translateClients checks that the gateway reports clients whom the host's DNAT leads to a service. The rule has
// no address, so only the traffic shows it.
func translateClients(w *world.World) {
	_, err := w.Lab.Host("g1").Run(w.Ctx, "nft", "table ip t { chain c { type nat hook prerouting priority -100; tcp dport 8 dnat to :7; }; }")
	w.Must(err)
	w.Echoes(w.Dial(lab.VIP4, 7))
	w.Until("the gateway has noticed conntrack", func() error {
		_, err := w.Lab.Host("g1").Run(w.Ctx, "nft", "list chain inet sttcp translated")
		return err
	})
	w.Echoes(w.Dial(lab.VIP4, 7))
	if table, err := w.Lab.Host("g1").Run(w.Ctx, "nft", "list chain inet sttcp translated"); !strings.Contains(table, "packets 0 ") {
		w.Errorf("a client without NAT counts: %s %v", table, err)
	}
	knock(w, lab.VIP4, 8)
	w.WaitFinding(status.Refused, "(DNAT)")
}

// addInterfaces checks that the data plane comes to each new interface.
func addInterfaces(w *world.World) {
	g1 := w.Lab.Host("g1")
	for n := range 5 {
		pod, err := w.Lab.AddEmptyHost(fmt.Sprint("pod", n))
		w.Must(err)
		w.Must(g1.IP("link add pod%d up type veth peer name eth0 netns %s\naddr add 10.7.%[1]d.1/24 dev pod%[1]d", n, pod.Namespace))
		w.Must(pod.IP("link set eth0 up\naddr add 10.7.%d.2/24 dev eth0\nroute add default via 10.7.%[1]d.1", n))
		c, err := rig.Dial(w.Ctx, pod, netip.AddrPortFrom(lab.VIP4, 7))
		w.Must(err)
		w.Must(errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Ask("say hello", "hello"), c.HangUp()))
		w.Must(g1.IP("link delete pod%d", n))
	}
}

// notifying returns a configuration whose notify command appends its role to a file, and a function that waits for the
// file's end. The command fails while the file "broken" exists.
func notifying(w *world.World, h *lab.Host, voters ...string) (c rig.Config, waitRoles func(last string) (all string)) {
	script := fmt.Sprintf(`[ ! -e %s ] && echo $2 >>%s`, h.File("broken"), h.File("roles"))
	c = rig.Config{
		Voters: voters, Services: []rig.Service{{Name: "svc", Ports: "7"}},
		Extra: fmt.Sprintf("    notify: {command: [/bin/sh, -c, %q, sh]}", script),
	}
	return c, func(last string) (all string) {
		w.Helper()
		w.Until("the roles "+last+" on "+h.Name, func() error {
			roles, _ := os.ReadFile(h.File("roles")) // it is missing at first
			if all = strings.Join(strings.Fields(string(roles)), " "); !strings.HasSuffix(all, last) {
				return errors.New(all)
			}
			return nil
		})
		return all
	}
}

func TestNotifyAlone(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	g1 := w.Lab.Host("g1")
	c, waitRoles := notifying(w, g1)
	w.Must(os.WriteFile(g1.File("broken"), nil, 0o600))
	w.MustStart(c)
	w.WaitFinding(status.NotifyFailed, "role active")
	w.Must(os.Remove(g1.File("broken")))
	waitSuccess := func() {
		w.Must(w.Gateway.Until(w.Ctx, "the command's success", func(st admin.Status) error {
			if !st.Notify[0].Succeeded {
				return fmt.Errorf("%+v", st.Notify)
			}
			return nil
		}))
	}
	waitSuccess()
	_, err := w.Gateway.Command(w.Ctx, "reload")
	w.Must(err)
	waitSuccess()
	w.StopGateway()
	if all := waitRoles("stopped"); all != "active stopped" {
		t.Errorf("roles: %s", all)
	}
}

// TestNotifyInCluster begins with a split. The gateway that stays active must run its command again, because the other
// one's may have run later. A switchover must run each command only once.
func TestNotifyInCluster(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	waitRoles := map[*rig.Gateway]func(string) string{}
	for _, name := range []string{"g1", "g2"} {
		h := w.Lab.Host(name)
		c, wait := notifying(w, h, "g1", "g2")
		_, err := h.Run(w.Ctx, "nft", "table inet split { chain c { type filter hook input priority 0; th dport 7946-7947 drop; }; "+
			"chain probes { type filter hook output priority 0; ip daddr "+lab.VIP4.String()+" drop; ip6 daddr "+lab.VIP6.String()+" drop; }; }")
		w.Must(err)
		w.Must(w.Launch(c, name))
		waitRoles[w.Node(name)] = wait
	}
	for _, g := range w.Gateways {
		waitRoles[g]("active")
	}
	for _, g := range w.Gateways {
		_, err := g.Host.Run(w.Ctx, "nft", "delete table inet split")
		w.Must(err)
	}
	first, second := w.Roles()
	waitRoles[first]("active active")
	waitRoles[second]("active standby")

	_, err := first.Command(w.Ctx, "switchover", "front4")
	w.Must(err)
	waitRoles[first]("active standby")
	waitRoles[second]("standby active")
	w.Must(second.Signal(unix.SIGTERM))
	waitRoles[first]("active standby active")
	if all := waitRoles[second]("stopped"); strings.Contains(all, "active active") {
		t.Errorf("roles of the successor: %s", all)
	}
}
