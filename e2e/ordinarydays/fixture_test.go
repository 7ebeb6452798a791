package ordinarydays

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/support/wait"
)

const (
	ownService, neighbourService = "ordinary", "neighbour"
	directHost, strangerHost     = "s6", "client"

	// serverVariable makes the test's program a server. Its value is the server's part, a blank, and the file of the trial.
	serverVariable = "STTCP_ORDINARY_SERVER"
	// strangerVariable makes the program the stranger. Its value is the script.
	strangerVariable = "STTCP_ORDINARY_STRANGER"

	neighbourPort       = 6000
	strangerConnections = 3000
	tableSize           = 8192 // gives the smallest store

	// A trial with few scripts repeats them at an interval, so that each script meets both servers, and a race has several chances.
	fewestPairs    = 16
	repeatInterval = 70 // ms
)

// fixture is the lab of a trial.
type fixture struct {
	*world.World
	record
	site  *rig.Site
	clock clock
}

// play runs a trial in a new lab.
func play(t *testing.T, tr trial) *record {
	s := &fixture{trial: tr, isStrict: labtest.Timing(), hasPatientTimers: rig.HasPatientTimers()}
	s.build(t)
	oldLines := s.logLines()
	s.clock = newClock()

	stopHiccups, stopStranger := wait.Go(s.measureHiccups), wait.Go(s.runStranger)
	defer stopHiccups()
	defer stopStranger()
	s.runClients()
	stopStranger()

	ctx, cancel := context.WithTimeout(s.Ctx, 2*usualPatience)
	defer cancel()
	s.leftovers = lab.Until(ctx, "an empty gateway", s.checkEmpty)
	s.collectReports(oldLines)
	s.recordUnverified()
	return &s.record
}

func (fi *fixture) build(t *testing.T) {
	config := rig.Config{NodeKeys: fmt.Sprint("max_connections: ", tableSize)}
	hosts := []string{directHost}
	if fi.hasThirdServer {
		hosts = append(hosts, "s3")
	}
	if fi.event.movesAddress() {
		hosts, config.Voters = append(hosts, "g2", "w1"), []string{"g1", "g2", "w1"}
	}
	if fi.neighbour != nil {
		hosts = append(hosts, strangerHost, "s4", "s5")
	}
	fi.World = world.New(t, lab.Options{CongestionControl: "cubic"}, hosts...)
	fi.T = labtest.Limit(t, 3*world.Patience)
	fi.layCable(world.ClientHost, "client")
	fi.layCable("s1", "s1")
	for _, host := range fi.servers()[1:] {
		fi.layCable(host, "s2")
	}
	fi.layCable(directHost, "s1", "s2")

	config.Services = []rig.Service{fi.buildService()}
	if fi.neighbour != nil {
		config.Services = append(config.Services, fi.buildNeighbour())
	}
	fi.MustStart(config)
}

// layCable gives a host all flaws that the trial has for some hosts.
func (fi *fixture) layCable(host string, like ...string) {
	h, path := fi.Lab.Host(host), lab.Path{SparesResets: true}
	for _, f := range fi.wire {
		if !slices.Contains(like, f.host) {
			continue
		}
		switch f.name {
		case batched:
			path.Batch = time.Millisecond
		case reordering:
			path.Reordering = 1
			fi.Must(h.IP("link set eth0 gso_max_segs 2")) // or a whole window would be one frame
		case lossy:
			path.Loss = 0.1
		case distant:
			path.Delay = 10 * time.Millisecond
		case smallMTU:
			fi.Must(h.IP("link set eth0 mtu 1300"))
		case bbr:
			fi.Must(h.SetCongestionControl("bbr"))
		case noTimestamps:
			fi.Must(h.Sysctl("net.ipv4.tcp_timestamps=0"))
		case noSACK:
			fi.Must(h.Sysctl("net.ipv4.tcp_sack=0"))
		}
	}
	fi.Must(h.SetPath(path))
}

func (fi *fixture) buildService() rig.Service {
	scripts := slices.Repeat(fi.scripts, max(1, fewestPairs/len(fi.scripts)))
	for _, each := range scripts {
		fi.pairs = append(fi.pairs, &pair{dialogue: newDialogue(each, fi.service.dialect)})
	}
	for _, host := range append(fi.servers(), directHost) {
		fi.ServeOn(host, scriptedServer(host, fi.with(scripts...)))
	}
	fi.allowMisbehaviour(world.ClientHost)
	service := rig.Service{
		Name: ownService, Ports: fmt.Sprintf("%d-%d", healthPort, healthPort+len(scripts)), Servers: fi.servers(), Extra: fi.service.keys,
	}
	if fi.hasTLS {
		site, err := rig.NewSite(fi.Lab, "site")
		fi.Must(err)
		fi.site = &site
		service.Extra += "\n" + site.Termination()
	}
	return service
}

// buildNeighbour returns a service on other servers. Its mode uses both the store and the daemon's sessions.
func (fi *fixture) buildNeighbour() rig.Service {
	web, err := serviceNamed("mirror-resume")
	fi.Must(err)
	fi.ServeOn("s4", scriptedServer("s1", trial{service: web}.with(fi.neighbour)))
	fi.ServeOn("s5", scriptedServer("s2", trial{service: web}.with(fi.neighbour)))
	fi.allowMisbehaviour(strangerHost)
	return rig.Service{
		Name: neighbourService, Ports: fmt.Sprint(neighbourPort),
		Servers: []string{fmt.Sprint("s4:", firstPort), fmt.Sprint("s5:", firstPort)},
		Extra:   fmt.Sprintf("%s\nhealth: {port: %d, timeout: 5s}", web.keys, healthPort),
	}
}

func (fi *fixture) allowMisbehaviour(host string) {
	_, err := fi.Lab.Host(host).Run(fi.Ctx, "nft", markRules)
	fi.Must(err)
}

func scriptedServer(part string, t trial) world.StartServer {
	return func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		if err := os.WriteFile(h.File("trial"), []byte(t.String()), 0o600); err != nil {
			return nil, err
		}
		process, err := h.Start("server", ownProgram(serverVariable, part+" "+h.File("trial")))
		if err != nil {
			return nil, err
		}
		return process, h.WaitListen(ctx, healthPort)
	}
}

// runClients runs each script on both ways at once, and causes the event meanwhile.
func (fi *fixture) runClients() {
	var clients sync.WaitGroup
	for i, p := range fi.pairs {
		visit := func(to netip.Addr, site *rig.Site) view {
			time.Sleep(millis(p.first(start).n + i/len(fi.scripts)*repeatInterval))
			return client{
				dialogue: p.dialogue, inHost: fi.Lab.Host(world.ClientHost).Do, to: netip.AddrPortFrom(to, uint16(firstPort+i)),
				site: site, clock: fi.clock, patience: fi.patience(p),
			}.run(fi.Ctx)
		}
		clients.Go(func() { p.direct = visit(fi.Lab.Host(directHost).Addr4(), nil) })
		clients.Go(func() { p.gateway = visit(lab.VIP4, fi.site) })
	}
	stopSampling := wait.Go(func(ctx context.Context) {
		for wait.Sleep(ctx, time.Second) {
			fi.sample()
		}
	})
	if !fi.event.exists() {
		clients.Wait()
		stopSampling()
		return
	}
	time.Sleep(millis(fi.event.at))
	stopSampling()
	fi.sample()
	fi.struck.from = fi.clock()
	repair, err := fi.strike()
	fi.struck.to, fi.refusal = fi.clock(), err
	clients.Wait()
	fi.Must(repair())
}

// strike causes the event. Its repair lets the remaining connections end.
func (fi *fixture) strike() (rig.Repair, error) {
	switch fi.event.name {
	case failHandlers:
		return rig.NoRepair, nil
	case reload:
		return rig.Reloaded.Begin(fi.Ctx, &fi.Scene, fi.Gateway.Host)
	case switchover:
		if _, err := fi.Gateway.Command(fi.Ctx, "switchover", "front4", "--yes"); err != nil { // it may end TLS connections
			return rig.NoRepair, err
		}
		return fi.followTakeover, nil
	case takeover:
		_, err := fi.Gateway.Host.PowerOff()
		return fi.followTakeover, err
	}
	victims := fi.event.victims()
	repairs, errs := make([]rig.Repair, len(victims)), make([]error, len(victims))
	var together sync.WaitGroup
	for i, name := range victims {
		together.Go(func() { repairs[i], errs[i] = fi.strikeServer(fi.Lab.Host(name)) })
	}
	together.Wait()
	return func() (err error) {
		for _, repair := range repairs {
			err = errors.Join(err, repair())
		}
		return err
	}, errors.Join(errs...)
}

func (fi *fixture) strikeServer(victim *lab.Host) (rig.Repair, error) {
	switch fi.event.name {
	case kill:
		return rig.NoRepair, victim.KillAll()
	case cut:
		return victim.Isolate()
	case hang:
		return victim.Pause()
	}
	_, err := fi.Gateway.Command(fi.Ctx, "server", "drain", victim.Name, "--yes", "--timeout", "1s")
	const stillDraining = 3
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == stillDraining {
		err = nil
	}
	return rig.NoRepair, err
}

func (fi *fixture) followTakeover() error {
	fi.FollowTakeover()
	return nil
}

// runStranger runs the stranger as a program of its own, because its goroutines would delay the clients and the cables' relays.
func (fi *fixture) runStranger(ctx context.Context) {
	if fi.neighbour == nil {
		return
	}
	stranger, err := fi.Lab.Host(strangerHost).Start("stranger", ownProgram(strangerVariable, fi.neighbour.String()))
	if err == nil {
		<-ctx.Done()
		err = errors.Join(stranger.Signal(unix.SIGTERM), stranger.Wait(fi.Ctx))
	}
	if err != nil {
		fi.Errorf("run the stranger: %v", err)
	}
}

// ownProgram returns a command that runs the test's program in another role: see TestMain.
func ownProgram(variable, value string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), variable+"="+value)
	return cmd
}

func (fi *fixture) measureHiccups(ctx context.Context) {
	const interval = 20 * time.Millisecond
	for before := fi.clock(); wait.Sleep(ctx, interval); before = fi.clock() {
		fi.hiccup = max(fi.hiccup, fi.clock()-before-interval)
	}
}

// sample asks the status about all connections.
func (fi *fixture) sample() {
	asked := fi.clock()
	list, err := fi.Gateway.Admin.Connections(fi.Ctx, admin.ConnFilter{Service: ownService})
	if err != nil {
		fi.Errorf("list the connections: %v", err)
	}
	for _, c := range list.Connections {
		p := fi.pairs[netip.MustParseAddrPort(c.Address).Port()-firstPort]
		p.samples = append(p.samples, sample{span{asked, fi.clock()}, c})
	}
}

func (fi *fixture) checkEmpty() error {
	st, err := fi.Gateway.Admin.Status(fi.Ctx)
	if err != nil {
		return err
	}
	for _, service := range st.Services {
		if count := service.Connections + service.HalfOpen; count > 0 {
			return fmt.Errorf("service %s has %d connections", service.Name, count)
		}
		if joins := service.Joins; joins != nil && joins.Sessions+joins.JournalBytes > 0 {
			return fmt.Errorf("service %s has %d sessions with %d bytes", service.Name, joins.Sessions, joins.JournalBytes)
		}
	}
	if st.Plane.StoreUsed > 0 {
		return fmt.Errorf("the store has %d bytes", st.Plane.StoreUsed)
	}
	return nil
}

func (fi *fixture) recordUnverified() {
	st, err := fi.Gateway.Admin.Status(fi.Ctx)
	fi.Must(err)
	for _, service := range st.Services {
		if service.Name == ownService && service.Unverified {
			fi.unverified = service.Unprotected
		}
	}
}

// collectReports reads the logs of gateways and servers, which can be later than the clients. The oracle judges what is still
// missing after the wait.
func (fi *fixture) collectReports(oldLines []logLine) {
	fi.sample()
	ctx, cancel := context.WithTimeout(fi.Ctx, 5*time.Second)
	defer cancel()
	for isComplete := false; !isComplete && wait.Sleep(ctx, 500*time.Millisecond); {
		fi.log = slices.DeleteFunc(fi.logLines(), func(line logLine) bool { return slices.Contains(oldLines, line) })
		own := slices.DeleteFunc(slices.Clone(fi.log), func(line logLine) bool { return line.field("service") != ownService })
		direct, gateway := fi.receipts(directHost), fi.receipts(fi.servers()...)
		for i, p := range fi.pairs {
			p.direct.receipts, p.gateway.receipts = direct[i], gateway[i]
			p.lines = linesOf(own, p.gateway.address, firstPort+i)
		}
		isComplete = !slices.ContainsFunc(fi.pairs, fi.lacksReport)
	}
}

func (fi *fixture) lacksReport(p *pair) bool {
	return p.endLine() == "" || len(p.direct.serverEnds()) == 0 || len(p.gateway.serverEnds()) < fi.serversLeft()
}

// linesOf returns the lines of one connection. Connections to different ports can have the same client's port.
func linesOf(log []logLine, client string, port int) (lines []logLine) {
	for _, line := range log {
		address := line.field("address")
		hasOnlyClient := address == "" && client != "" && line.field("client") == client
		if hasOnlyClient || strings.HasSuffix(address, fmt.Sprint(":", port)) {
			lines = append(lines, line)
		}
	}
	return lines
}

func (fi *fixture) logLines() (lines []logLine) {
	for _, g := range fi.Gateways {
		for line := range strings.Lines(g.Log()) {
			lines = append(lines, logLine(strings.TrimSpace(line)))
		}
	}
	return lines
}

// receipts returns the receipts of some servers for each script.
func (fi *fixture) receipts(hosts ...string) map[int][]serverRead {
	all := map[int][]serverRead{}
	for _, host := range hosts {
		for line := range strings.Lines(fi.Servers[host].Log()) {
			if isComplete := strings.HasSuffix(line, "\n"); isComplete {
				var r serverRead
				fi.Must(json.Unmarshal([]byte(line), &r))
				all[r.Script] = append(all[r.Script], r)
			}
		}
	}
	return all
}
