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

// stage is the lab of a trial.
type stage struct {
	*world.World
	record
	site  *rig.Site
	clock clock
}

// play runs a trial in a new lab.
func play(t *testing.T, tr trial) *record {
	s := &stage{record: record{trial: tr, isStrict: labtest.Timing(), hasPatientTimers: rig.HasPatientTimers()}}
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
	s.noteUnverified()
	return &s.record
}

func (s *stage) build(t *testing.T) {
	config := rig.Config{NodeKeys: fmt.Sprint("max_connections: ", tableSize)}
	hosts := []string{directHost}
	if s.hasThirdServer {
		hosts = append(hosts, "s3")
	}
	if s.event.movesAddress() {
		hosts, config.Voters = append(hosts, "g2", "w1"), []string{"g1", "g2", "w1"}
	}
	if s.neighbour != nil {
		hosts = append(hosts, strangerHost, "s4", "s5")
	}
	s.World = world.New(t, lab.Options{CongestionControl: "cubic"}, hosts...)
	s.T = labtest.Limit(t, 3*world.Patience)
	s.layCable(world.ClientHost, "client")
	s.layCable("s1", "s1")
	for _, host := range s.servers()[1:] {
		s.layCable(host, "s2")
	}
	s.layCable(directHost, "s1", "s2")

	config.Services = []rig.Service{s.buildService()}
	if s.neighbour != nil {
		config.Services = append(config.Services, s.buildNeighbour())
	}
	s.MustStart(config)
}

// layCable gives a host all flaws that the trial has for some hosts.
func (s *stage) layCable(host string, like ...string) {
	h, path := s.Lab.Host(host), lab.Path{SparesResets: true}
	for _, f := range s.wire {
		if !slices.Contains(like, f.host) {
			continue
		}
		switch f.name {
		case batched:
			path.Batch = time.Millisecond
		case reordering:
			path.Reordering = 1
			s.Must(h.IP("link set eth0 gso_max_segs 2")) // or a whole window would be one frame
		case lossy:
			path.Loss = 0.1
		case distant:
			path.Delay = 10 * time.Millisecond
		case smallMTU:
			s.Must(h.IP("link set eth0 mtu 1300"))
		case bbr:
			s.Must(h.SetCongestionControl("bbr"))
		case noTimestamps:
			s.Must(h.Sysctl("net.ipv4.tcp_timestamps=0"))
		case noSACK:
			s.Must(h.Sysctl("net.ipv4.tcp_sack=0"))
		}
	}
	s.Must(h.SetPath(path))
}

func (s *stage) buildService() rig.Service {
	scripts := slices.Repeat(s.scripts, max(1, fewestPairs/len(s.scripts)))
	for _, each := range scripts {
		s.pairs = append(s.pairs, &pair{dialogue: newDialogue(each, s.service.dialect)})
	}
	for _, host := range append(s.servers(), directHost) {
		s.ServeOn(host, scriptedServer(host, s.with(scripts...)))
	}
	s.allowMisbehaviour(world.ClientHost)
	service := rig.Service{
		Name: ownService, Ports: fmt.Sprintf("%d-%d", healthPort, healthPort+len(scripts)), Servers: s.servers(), Extra: s.service.keys,
	}
	if s.hasTLS {
		site, err := rig.NewSite(s.Lab, "site")
		s.Must(err)
		s.site = &site
		service.Extra += "\n" + site.Termination()
	}
	return service
}

// buildNeighbour returns a service on other servers. Its mode uses both the store and the daemon's sessions.
func (s *stage) buildNeighbour() rig.Service {
	web, err := serviceNamed("mirror-resume")
	s.Must(err)
	s.ServeOn("s4", scriptedServer("s1", trial{service: web}.with(s.neighbour)))
	s.ServeOn("s5", scriptedServer("s2", trial{service: web}.with(s.neighbour)))
	s.allowMisbehaviour(strangerHost)
	return rig.Service{
		Name: neighbourService, Ports: fmt.Sprint(neighbourPort),
		Servers: []string{fmt.Sprint("s4:", firstPort), fmt.Sprint("s5:", firstPort)},
		Extra:   fmt.Sprintf("%s\nhealth: {port: %d, timeout: 5s}", web.keys, healthPort),
	}
}

func (s *stage) allowMisbehaviour(host string) {
	_, err := s.Lab.Host(host).Run(s.Ctx, "nft", markRules)
	s.Must(err)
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
func (s *stage) runClients() {
	var clients sync.WaitGroup
	for i, p := range s.pairs {
		visit := func(to netip.Addr, site *rig.Site) view {
			time.Sleep(millis(p.first(start).n + i/len(s.scripts)*repeatInterval))
			return client{
				dialogue: p.dialogue, inHost: s.Lab.Host(world.ClientHost).Do, to: netip.AddrPortFrom(to, uint16(firstPort+i)),
				site: site, clock: s.clock, patience: s.patience(p),
			}.run(s.Ctx)
		}
		clients.Go(func() { p.direct = visit(s.Lab.Host(directHost).Addr4(), nil) })
		clients.Go(func() { p.gateway = visit(lab.VIP4, s.site) })
	}
	stopSampling := wait.Go(func(ctx context.Context) {
		for wait.Sleep(ctx, time.Second) {
			s.sample()
		}
	})
	if !s.event.exists() {
		clients.Wait()
		stopSampling()
		return
	}
	time.Sleep(millis(s.event.at))
	stopSampling()
	s.sample()
	s.struck.from = s.clock()
	repair, err := s.strike()
	s.struck.to, s.refusal = s.clock(), err
	clients.Wait()
	s.Must(repair())
}

// strike causes the event. Its repair lets the remaining connections end.
func (s *stage) strike() (rig.Repair, error) {
	switch s.event.name {
	case reload:
		return rig.Reloaded.Begin(s.Ctx, &s.Scene, s.Gateway.Host)
	case switchover:
		if _, err := s.Gateway.Command(s.Ctx, "switchover", "front4", "--yes"); err != nil { // it may end TLS connections
			return rig.NoRepair, err
		}
		return s.followTakeover, nil
	case takeover:
		_, err := s.Gateway.Host.PowerOff()
		return s.followTakeover, err
	}
	victims := s.event.victims()
	repairs, errs := make([]rig.Repair, len(victims)), make([]error, len(victims))
	var together sync.WaitGroup
	for i, name := range victims {
		together.Go(func() { repairs[i], errs[i] = s.strikeServer(s.Lab.Host(name)) })
	}
	together.Wait()
	return func() (err error) {
		for _, repair := range repairs {
			err = errors.Join(err, repair())
		}
		return err
	}, errors.Join(errs...)
}

func (s *stage) strikeServer(victim *lab.Host) (rig.Repair, error) {
	switch s.event.name {
	case kill:
		return rig.NoRepair, victim.KillAll()
	case cut:
		return victim.Isolate()
	case hang:
		return victim.Pause()
	}
	_, err := s.Gateway.Command(s.Ctx, "server", "drain", victim.Name, "--yes", "--timeout", "1s")
	const stillDraining = 3
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == stillDraining {
		err = nil
	}
	return rig.NoRepair, err
}

func (s *stage) followTakeover() error {
	s.FollowTakeover()
	return nil
}

// runStranger runs the stranger as a program of its own, because its goroutines would delay the clients and the cables' relays.
func (s *stage) runStranger(ctx context.Context) {
	if s.neighbour == nil {
		return
	}
	stranger, err := s.Lab.Host(strangerHost).Start("stranger", ownProgram(strangerVariable, s.neighbour.String()))
	if err == nil {
		<-ctx.Done()
		err = errors.Join(stranger.Signal(unix.SIGTERM), stranger.Wait(s.Ctx))
	}
	if err != nil {
		s.Errorf("run the stranger: %v", err)
	}
}

// ownProgram returns a command that runs the test's program in another role: see TestMain.
func ownProgram(variable, value string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), variable+"="+value)
	return cmd
}

func (s *stage) measureHiccups(ctx context.Context) {
	const interval = 20 * time.Millisecond
	for before := s.clock(); wait.Sleep(ctx, interval); before = s.clock() {
		s.hiccup = max(s.hiccup, s.clock()-before-interval)
	}
}

// sample asks the status about all connections.
func (s *stage) sample() {
	asked := s.clock()
	list, err := s.Gateway.Admin.Connections(s.Ctx, admin.ConnFilter{Service: ownService})
	if err != nil {
		s.Errorf("list the connections: %v", err)
	}
	for _, c := range list.Connections {
		p := s.pairs[netip.MustParseAddrPort(c.Address).Port()-firstPort]
		p.samples = append(p.samples, sample{span{asked, s.clock()}, c})
	}
}

func (s *stage) checkEmpty() error {
	st, err := s.Gateway.Admin.Status(s.Ctx)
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

func (s *stage) noteUnverified() {
	st, err := s.Gateway.Admin.Status(s.Ctx)
	s.Must(err)
	for _, service := range st.Services {
		if service.Name == ownService && service.Unverified {
			s.unverified = service.Unprotected
		}
	}
}

// collectReports reads the logs of gateways and servers, which can be later than the clients. The oracle judges what is still
// missing after the wait.
func (s *stage) collectReports(oldLines []logLine) {
	s.sample()
	ctx, cancel := context.WithTimeout(s.Ctx, 5*time.Second)
	defer cancel()
	for isComplete := false; !isComplete && wait.Sleep(ctx, 500*time.Millisecond); {
		s.log = slices.DeleteFunc(s.logLines(), func(line logLine) bool { return slices.Contains(oldLines, line) })
		own := slices.DeleteFunc(slices.Clone(s.log), func(line logLine) bool { return line.field("service") != ownService })
		direct, gateway := s.receipts(directHost), s.receipts(s.servers()...)
		for i, p := range s.pairs {
			p.direct.receipts, p.gateway.receipts = direct[i], gateway[i]
			p.lines = linesOf(own, p.gateway.address, firstPort+i)
		}
		isComplete = !slices.ContainsFunc(s.pairs, s.lacksReport)
	}
}

func (s *stage) lacksReport(p *pair) bool {
	return p.endLine() == "" || len(p.direct.serverEnds()) == 0 || len(p.gateway.serverEnds()) < s.serversLeft()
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

func (s *stage) logLines() (lines []logLine) {
	for _, g := range s.Gateways {
		for line := range strings.Lines(g.Log()) {
			lines = append(lines, logLine(strings.TrimSpace(line)))
		}
	}
	return lines
}

// receipts returns the receipts of some servers for each script.
func (s *stage) receipts(hosts ...string) map[int][]receipt {
	all := map[int][]receipt{}
	for _, host := range hosts {
		for line := range strings.Lines(s.Servers[host].Log()) {
			if isComplete := strings.HasSuffix(line, "\n"); isComplete {
				var r receipt
				s.Must(json.Unmarshal([]byte(line), &r))
				all[r.Script] = append(all[r.Script], r)
			}
		}
	}
	return all
}
