package parity

import (
	"context"
	"errors"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// event is what happens in a scenario, with what the oracle must know about it.
type event struct {
	what   string
	victim string        // the affected server, or the first one
	second string        // the server that is affected after the victim has recovered, if any
	lasts  time.Duration // approximate duration of happen
	happen faultSequence

	sample     bool // part of every `go test`
	real       bool // part of TestRealServers
	outage     bool // the network is down during the event
	survivable bool // one server keeps working, so that clients whose servers respond alike must see no failure
	fatal      bool // it ends all connections
	proxies    bool // it affects HAProxy and the gateway themselves, so there are no direct clients
}

var events = []event{
	{what: "none", victim: "s1", happen: nothing, survivable: true},
	{what: "killed", victim: "s1", happen: kill, survivable: true, sample: true, real: true},
	{what: "killed", victim: "s2", happen: kill, survivable: true},
	{what: "refusing", victim: "s1", lasts: 3 * time.Second, happen: refuse, survivable: true, real: true},
	{what: "refusing", victim: "s2", lasts: 3 * time.Second, happen: refuse, survivable: true},
	{what: "hung", victim: "s1", lasts: 3 * time.Second, happen: hang, survivable: true},
	{what: "hung", victim: "s2", lasts: 3 * time.Second, happen: hang, survivable: true},
	{what: "hung", victim: "s1", lasts: 15 * time.Second, happen: hang, survivable: true, real: true},
	{what: "hung", victim: "s2", lasts: 15 * time.Second, happen: hang, survivable: true},
	{what: "restarted-in-turn", victim: "s1", second: "s2", lasts: 3 * time.Second, happen: restartInTurn, sample: true, real: true},
	{what: "cable-out", victim: "s1", lasts: time.Second / 2, happen: unplug, survivable: true, outage: true, sample: true, real: true},
	{what: "cable-out", victim: "s2", lasts: time.Second / 2, happen: unplug, survivable: true, outage: true},
	{what: "cable-out", victim: "s1", lasts: 5 * time.Second, happen: unplug, survivable: true, outage: true, real: true},
	{what: "cable-out", victim: "s2", lasts: 5 * time.Second, happen: unplug, survivable: true, outage: true},
	{what: "cable-out", victim: "s1", lasts: time.Minute, happen: unplug, survivable: true, outage: true, real: true},
	{what: "cable-out", victim: "s2", lasts: time.Minute, happen: unplug, survivable: true, outage: true},
	{what: "rebooted", victim: "s1", lasts: 3 * time.Second, happen: reboot, survivable: true, outage: true},
	{what: "both-rebooted", victim: "s1", lasts: 3 * time.Second, happen: rebootBoth, outage: true, fatal: true},
	{what: "new-network-card", victim: "s1", happen: replaceCard},
	{what: "network-away", victim: "s1", lasts: time.Second / 10, happen: unplugAll, outage: true},
	{what: "network-away", victim: "s1", lasts: time.Second, happen: unplugAll, outage: true, sample: true},
	{what: "network-away", victim: "s1", lasts: 10 * time.Second, happen: unplugAll, outage: true},
	{what: "network-away", victim: "s1", lasts: 10 * time.Minute, happen: unplugAll, outage: true},
	{what: "client-away", victim: "s1", lasts: 2 * time.Second, happen: unplugClient, outage: true},
	{what: "firewall-reloaded", victim: "s1", happen: reloadFirewalls, sample: true},
	{what: "tidied-away", victim: "s1", happen: tidyAway, sample: true},
	{what: "settings-changed", victim: "s1", happen: changeSettings},
	{what: "proxy-hung", victim: "s1", lasts: 5 * time.Second, happen: hangProxies, proxies: true},
	{what: "proxy-unplugged", victim: "s1", lasts: 2 * time.Second, happen: unplugProxies, proxies: true, outage: true},
	{what: "proxy-away-server-killed", victim: "s1", lasts: 2 * time.Second, happen: killProxies, survivable: true, proxies: true, sample: true},
	{what: "proxy-away-server-killed", victim: "s2", lasts: 10 * time.Second, happen: killProxies, survivable: true, proxies: true},
	{what: "proxy-away-server-killed", victim: "s1", lasts: time.Minute, happen: killProxies, survivable: true, proxies: true, real: true},
}

// String returns the name of the event, such as hung-s1-15s.
func (e event) String() string {
	name := e.what + "-" + e.victim
	if e.lasts > 0 {
		name += "-" + e.lasts.String()
	}
	return name
}

// isLong reports whether only the exhaustive form of the tests has time for the event.
func (e event) isLong() bool { return e.lasts >= time.Minute }

// rest is how long clients continue after the event. TCP doubles the time between its retransmissions, so a
// connection may need as long as the outage lasted.
func (e event) rest() time.Duration { return 3*time.Second + e.lasts }

// ways returns the ways that the event can affect.
func (e event) ways() []way {
	if e.proxies {
		return []way{viaHAProxy, viaGateway}
	}
	return ways
}

// faultSequence causes the faults of an event in their order, and repairs them.
type faultSequence func(ctx context.Context, p *fixture, e event) error

// suffer returns the plot in which some hosts have a fault while the event lasts. The default is the event's victim.
func suffer(f rig.Fault, hosts ...string) faultSequence {
	return func(ctx context.Context, p *fixture, e event) (err error) {
		if hosts == nil {
			return f.For(ctx, &p.Scene, p.Lab.Host(e.victim), e.lasts)
		}
		repairs := make([]rig.Repair, len(hosts))
		for i, host := range hosts {
			if repairs[i], err = f.Begin(ctx, &p.Scene, p.Lab.Host(host)); err != nil {
				return err
			}
		}
		err = pause(ctx, e.lasts)
		for _, repair := range repairs {
			err = errors.Join(err, repair())
		}
		return err
	}
}

// The plots with a single fault.
var (
	hang          = suffer(rig.Paused)
	hangProxies   = suffer(rig.Paused, "haproxy", "g1")
	refuse        = suffer(rig.Fault{Name: "refusing", Begin: refuseConnections})
	reboot        = suffer(rig.PoweredOff)
	rebootBoth    = suffer(rig.PoweredOff, "s1", "s2")
	unplug        = suffer(rig.Unplugged)
	unplugClient  = suffer(rig.Unplugged, "client")
	unplugProxies = suffer(rig.Unplugged, "haproxy", "g1")
)

func nothing(context.Context, *fixture, event) error { return nil }

// kill kills a server's programs for good.
func kill(_ context.Context, p *fixture, e event) error { return p.Lab.Host(e.victim).KillAll() }

// restart kills a server's programs and restarts them at once.
func restart(ctx context.Context, p *fixture, e event) error {
	return rig.Killed.For(ctx, &p.Scene, p.Lab.Host(e.victim), 0)
}

// killAllButOne kills the servers one after another.
func killAllButOne(ctx context.Context, p *fixture, e event) error {
	rest := p.servers[:len(p.servers)-1]
	for _, host := range rest {
		if err := errors.Join(p.Lab.Host(host).KillAll(), pause(ctx, e.lasts/time.Duration(len(rest)))); err != nil {
			return err
		}
	}
	return nil
}

// refuseConnections makes a server refuse new connections. Existing connections continue.
func refuseConnections(ctx context.Context, _ *rig.Scene, server *lab.Host) (rig.Repair, error) {
	nft := func(commands string) error {
		_, err := server.Run(ctx, "nft", commands)
		return err
	}
	const rules = "add table inet refuse; add chain inet refuse in { type filter hook input priority 0; }; " +
		"add rule inet refuse in tcp flags syn / syn,ack reject with tcp reset"
	return func() error { return nft("delete table inet refuse") }, nft(rules)
}

// restartInTurn restarts the programs of one server, and a little later those of the
// other one, as an operator does to upgrade them.
func restartInTurn(ctx context.Context, p *fixture, e event) error {
	return errors.Join(restart(ctx, p, e), pause(ctx, e.lasts), restart(ctx, p, event{victim: e.second}))
}

// unplugAll unplugs the cables of both servers.
func unplugAll(ctx context.Context, p *fixture, e event) error {
	p.away.Store(true)
	defer p.away.Store(false)
	return suffer(rig.Unplugged, "s1", "s2")(ctx, p, e)
}

// replaceCard gives a server's interface another MAC address, which the kernel announces, as at a card's
// failover.
func replaceCard(_ context.Context, p *fixture, e event) error {
	h := p.Lab.Host(e.victim)
	return errors.Join(h.Sysctl("net.ipv4.conf.eth0.arp_notify=1"), h.IP("link set eth0 address 02:00:00:00:99:01"))
}

// reloadFirewalls reloads the rulesets on the hosts of HAProxy and the gateway.
func reloadFirewalls(ctx context.Context, p *fixture, _ event) error {
	return errors.Join(p.machine.loadFirewall(ctx, p.Lab.Host("haproxy")), p.machine.loadFirewall(ctx, p.Lab.Host("g1")))
}

// tidyAway removes the gateway's addresses, rules and routes from its host, as a restarted network manager
// may do.
func tidyAway(ctx context.Context, p *fixture, _ event) error {
	remove, err := p.additions(ctx)
	if err != nil {
		return err
	}
	if len(remove) == 0 {
		return errors.New("the gateway has added nothing to its host")
	}
	for _, command := range remove {
		if _, err := p.Lab.Host("g1").Run(ctx, "ip", append([]string{p.family()}, strings.Fields(command)...)...); err != nil {
			return err
		}
	}
	return nil
}

// changeSettings changes sysctls, as a new file in /etc/sysctl.d may do.
func changeSettings(_ context.Context, p *fixture, _ event) error {
	hardened := []string{"net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.accept_redirects=0", "net.ipv4.conf.all.accept_local=0"}
	return errors.Join(p.Lab.Host("haproxy").Sysctl(hardened...), p.Lab.Host("g1").Sysctl(hardened...))
}

// killProxies kills HAProxy and the daemon, kills a server while they are
// away, and starts them again.
func killProxies(ctx context.Context, p *fixture, e event) error {
	if err := errors.Join(p.Lab.Host("haproxy").KillAll(), p.Gateway.Crash()); err != nil {
		return err
	}
	err := errors.Join(pause(ctx, e.lasts/2), p.Lab.Host(e.victim).KillAll(), pause(ctx, e.lasts/2))
	return errors.Join(err, p.startHAProxy(ctx), p.Gateway.Restart())
}
