package servers

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// site simulates two FTP services on one pair of servers, behind two gateways without a witness. The gateways stop, start, lose
// contact and lose their disks in any order, and the resync unit copies whenever the active gateway names a source.
type site struct {
	rng      *rand.Rand
	now      time.Time
	services catalog.Group
	log      []string
	seen     map[string]int

	gateways [2]gateway
	active   int  // the gateway that serves, or None
	isSplit  bool // the standby hears nothing

	isUp      [2]bool      // by server
	files     [2][2]uint64 // by service and server; bit n is upload n
	confirmed [2]uint64    // by service
	uploads   int
}

type gateway struct {
	group                       *Group // nil: it is stopped
	disk                        Decisions
	hasMet, hasMetSinceTakeover bool
}

func newSite(seed uint64, seen map[string]int) *site {
	ftp := func(name string, port uint16) configs.Service {
		return configs.Service{Name: name, Protocol: configs.ProtocolFTP, Legs: 2, Ports: []configs.PortRange{{First: port, Last: port}}}
	}
	return &site{
		rng: rand.New(rand.NewPCG(seed, 19)), now: time.Unix(1e9, 0), seen: seen, active: None, isUp: [2]bool{true, true},
		services: groupOf(serverNames, ftp("drop", 21), ftp("archive", 2121)),
	}
}

func (s *site) logf(format string, args ...any) { s.log = append(s.log, fmt.Sprintf(format, args...)) }

// step passes an event to a gateway, whose disk is immediate.
func (s *site) step(g int, e Event) { s.carryOut(g, s.gateways[g].group.Step(s.now, e)) }

func (s *site) carryOut(g int, effects []Effect) {
	for _, e := range effects {
		switch e := e.(type) {
		case WriteDecisions:
			s.gateways[g].disk = e.Decisions
			s.step(g, DecisionsStored{e.Decisions.Number})
		case CountConnections:
			s.step(g, ConnectionsCounted{e.ID, [][]ConnCounts{make([]ConnCounts, 2), make([]ConnCounts, 2)}})
		}
	}
}

// continueFrom gives a gateway a new Group, as at a start or with the decisions of the active gateway.
func (s *site) continueFrom(g int, decided Decisions) {
	own := &s.gateways[g]
	decided = restore(decided, s.services, s.now)
	decided.Unite(PersistentState{Groups: []Decisions{own.disk}}.Marks(), s.now)
	var effects []Effect
	own.group, effects = New(s.services, decided, StartupState{Gateway: fmt.Sprint("g", g+1), ExternalState: s.surroundings(g)}, s.now)
	own.disk = own.group.Decisions()
	s.carryOut(g, effects)
}

func (s *site) surroundings(g int) ExternalState {
	if s.gateways[g].hasMetSinceTakeover {
		return ExternalState{}
	}
	return ExternalState{Unheard: []string{fmt.Sprint("g", 2-g)}, MayHaveBeenAway: !s.gateways[g].hasMet}
}

func (s *site) startOrStop(g int) {
	own := &s.gateways[g]
	if own.group == nil {
		s.logf("g%d starts", g+1)
		own.hasMet, own.hasMetSinceTakeover = false, false
		s.continueFrom(g, own.disk)
		return
	}
	s.logf("g%d stops", g+1)
	own.group = nil
	if s.active == g {
		s.active = None
	}
}

// wipeDisk replaces a stopped gateway by a new machine. If only that disk knew of a missed upload, no gateway can know of it any
// more, and only the files that copy-tree keeps defend the upload.
func (s *site) wipeDisk(g int) {
	if s.gateways[g].group != nil {
		return
	}
	s.logf("g%d loses its disk", g+1)
	other := restore(s.gateways[1-g].disk, s.services, s.now)
	if other.Unite(PersistentState{Groups: []Decisions{s.gateways[g].disk}}.Marks(), s.now) {
		s.seen["the only disk with a mark is lost"]++
		for v, files := range s.files {
			s.confirmed[v] &= files[0] & files[1]
		}
	}
	s.gateways[g].disk = Decisions{}
}

func (s *site) takeOver(g int) {
	if s.active == None && s.gateways[g].group != nil {
		s.logf("g%d takes over", g+1)
		s.active = g
		s.gateways[g].hasMetSinceTakeover = false
		s.step(g, s.surroundings(g))
	}
}

func (s *site) areInContact() bool {
	return s.gateways[0].group != nil && s.gateways[1].group != nil && !s.isSplit
}

// meet gives a gateway the marks of the other one.
func (s *site) meet(g int) {
	if s.areInContact() {
		s.logf("g%d hears the marks of g%d", g+1, 2-g)
		marks, _ := DecodeMarks(PersistentState{Groups: []Decisions{s.gateways[1-g].disk}}.Marks().Encode())
		s.gateways[g].hasMet, s.gateways[g].hasMetSinceTakeover = true, true
		s.step(g, marks)
		s.step(g, s.surroundings(g))
	}
}

// follow gives the standby the decisions of the active gateway.
func (s *site) follow() {
	if s.active != None && s.areInContact() {
		s.logf("the standby applies the decisions")
		s.continueFrom(1-s.active, s.gateways[s.active].disk)
	}
}

func (s *site) check(v, i int) {
	if s.active != None {
		s.step(s.active, HealthChanged{Service: v, Server: i, Up: s.isUp[i]})
	}
}

// upload stores a file on the servers in use. As in the worker, the client gets its confirmation when the misses are stored,
// and a standby that is in contact knows them.
func (s *site) upload(v int) {
	if s.active == None || s.uploads == 64 {
		return
	}
	group := s.gateways[s.active].group
	gets := func(i int) bool { return s.isUp[i] && group.Use(v, i) == conn.ServerUp }
	got := [2]bool{gets(0), gets(1)}
	if !got[0] && !got[1] {
		return
	}
	file := uint64(1) << s.uploads
	s.uploads++
	isConfirmed := true
	for i := range got {
		if got[i] {
			s.files[v][i] |= file
			continue
		}
		s.step(s.active, PartialWrite{Service: v, Servers: []int{1 - i}})
		isConfirmed = isConfirmed && !group.MissStoredAt(v, i).IsZero()
	}
	s.logf("upload %x of service %d reaches %v; confirmed: %t", file, v, got, isConfirmed)
	if isConfirmed {
		s.follow()
		s.confirmed[v] |= file
	}
}

// resync does what the unit does.
func (s *site) resync(v, target int) error {
	if s.active == None || !s.isUp[0] || !s.isUp[1] {
		return nil
	}
	group := s.gateways[s.active].group
	source := group.CopySource(v, target)
	if source == None {
		return nil
	}
	s.logf("the unit of service %d copies to s%d", v, target+1)
	s.seen["copy"]++
	if lost := s.confirmed[v] &^ s.files[v][source]; lost != 0 {
		return fmt.Errorf("the copy destroys %x", lost)
	}
	s.files[v][target] = s.files[v][source]
	for _, c := range []Operation{
		{Action: FreezeService, Target: v},
		{Action: ReadyServer, Target: target, Name: s.services[v].FullName(target), Copied: true, Source: serverNames[source]},
		{Action: ThawService, Target: v},
	} {
		effects, _ := group.Do(s.now, c) // after a refusal, the unit tries again
		s.carryOut(s.active, effects)
	}
	return nil
}

// checkStatus fails if the status promises that a service survives the loss of a server which alone has a confirmed upload. A
// standby that was out of contact when it took over cannot know better, but it names no source.
func (s *site) checkStatus() error {
	for v, files := range s.files {
		if s.active == None || !s.gateways[s.active].group.Redundancy(v, s.now).Protected {
			continue
		}
		s.seen["protected"]++
		hasAll := files[0] & files[1]
		if !s.gateways[s.active].hasMetSinceTakeover {
			hasAll = files[0] | files[1]
		}
		if lacking := s.confirmed[v] &^ hasAll; lacking != 0 {
			return fmt.Errorf("service %d is protected, but a server lacks %x", v, lacking)
		}
	}
	return nil
}

func (s *site) play() (err error) {
	for range 150 {
		s.now = s.now.Add(time.Second)
		a, b := s.rng.IntN(2), s.rng.IntN(2)
		actions := []func(){
			func() { s.startOrStop(a) }, func() { s.takeOver(a) }, func() { s.takeOver(a) }, func() { s.meet(a) }, func() { s.meet(a) }, s.follow,
			func() { s.check(a, b) }, func() { s.check(a, b) }, func() { s.upload(a) }, func() { s.upload(a) },
			func() { err = s.resync(a, b) }, func() { err = s.resync(a, b) },
			func() { s.isUp[a] = s.rng.IntN(3) > 0 }, func() { s.isSplit = s.rng.IntN(4) == 0 },
		}
		actions[s.rng.IntN(len(actions))]()
		if s.rng.IntN(100) == 0 {
			s.wipeDisk(a)
		}
		if err != nil {
			return err
		}
		if err := s.checkStatus(); err != nil {
			return err
		}
	}
	return nil
}

// TestRandomGateways runs random schedules of a site.
func TestRandomGateways(t *testing.T) {
	seen := map[string]int{}
	for _, seed := range labtest.Seeds(t, randomRuns()) {
		s := newSite(seed, seen)
		if err := s.play(); err != nil {
			t.Fatalf("seed %d: %v\n%s", seed, err, strings.Join(s.log, "\n"))
		}
	}
	t.Logf("reached: %v", seen)
	if seen["copy"] == 0 || seen["protected"] == 0 {
		t.Error("the schedules have not reached a copy and a protected service")
	}
}

// A server that leaves the configuration and returns still has a mark that other gateways can learn.
func TestMarkOutlastsRemoval(t *testing.T) {
	s := newSite(0, map[string]int{})
	s.startOrStop(0)
	s.step(0, MissedUpload{Server: 1})
	m := PersistentState{Groups: []Decisions{s.gateways[0].disk}}
	for _, services := range []catalog.Group{groupOf(serverNames[:1], *s.services[0].Config), s.services} {
		m = PersistentState{Groups: []Decisions{m.Restore(services, s.now)}}.With(m.Outside(services))
	}
	if other := newDecisions(s.services); !other.Unite(m.Marks(), s.now) || other.whyStale(0, 1) == nil {
		t.Errorf("the marks are %s", m.Marks().Encode())
	}
}
