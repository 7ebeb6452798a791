package servers

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

var serverNames = []string{"s1", "s2"}

// world simulates two stateful servers with two services, their clients, the data plane, and the daemon
// with a Group. Each method for an event makes one event happen, or returns false if it is impossible now.
type world struct {
	rng      *rand.Rand
	limits   *rand.Rand // chooses the time limits of freezes, and what an operator does about a divergence
	now      time.Time
	services catalog.Group
	calm     int  // average number of steps between two faults; 0: there are no faults
	kinds    uint // bit k: the schedule can have the fault with index k, see fault()
	busy     int  // how often of 10 times the daemon does not run although it could
	smart    bool // health checks capture a text that identifies the program's start
	hasUnit  bool // the resync unit makes the copies, instead of an operator
	err      error

	verbose bool
	log     []string
	seen    map[string]int // number of effects of each type, to show what the schedules test

	reported map[LegProblemReported]time.Time

	hosts     [2]host
	clients   [3]client
	written   int    // number of writes that clients have sent
	confirmed uint64 // bit w: a client has the response to write w, which must not be lost any more
	// promised is like confirmed, but only an operator's decision removes a write from it. If such a write is lost, the status
	// must say so, and must name no source that lacks it.
	promised uint64

	// State of the data plane. It remains when the daemon ends.
	mode    [2]conn.ServerState
	active  [2]int // for each service: the active server, or None
	frozen  [2]bool
	open    [2]bool // for each service: the gate is open
	planes  int     // number of connection tables that have existed
	unclean bool    // the gateway has crashed and lost its connections, and no backup has become stale since
	missed  [2]bool // for each server: it lacks data from a closed connection

	// State of the daemon.
	group   *Group    // nil: no daemon runs
	seenAt  time.Time // when the last daemon has ended
	inbox   []Event
	checks  []CheckServer
	counts  []CountConnections
	probes  []ProbeLegs
	wakes   []SetTimer
	writes  []Decisions
	closing int  // connections without this server are being closed, or None
	mayJoin bool // the server joins them instead if it can

	forced   bool   // an operator has promoted a server
	trusted  uint64 // number of the version in which an operator has last cleared a divergence
	disk     Decisions
	diskUsed bool
}

type host struct {
	up, hung, cut bool
	life          int    // how often the server's program has started
	data, kernel  uint64 // data: writes that the program has executed; kernel: writes of closed connections that it has not read yet
	snapshot      uint64 // what the program has after a restart that loses data
	watch         watch
	copied        bool // the server has got a copy of the data since the freeze began
	noticed       bool // the daemon has noticed that the program has exited
	lost          bool // the server has crashed, and the group has not decided about that yet
}

// watch is the chain of connections that the daemon keeps open to a server.
type watch struct {
	opened  time.Time // zero: there is none
	life    int       // of the program that has accepted it
	endedAt time.Time // when that program has ended; zero while it runs
}

// client is a client with one connection. It sends one request at a time.
type client struct {
	open, waiting, answered bool
	opened                  time.Time
	service                 int
	write                   uint64 // bit of the write that the request contains; 0: the request only reads
	known                   uint64 // value of world.confirmed when the client sent the request
	legs                    [2]leg
}

// leg is the connection between the gateway and one server.
type leg struct {
	on, dropped bool // on: the leg is open; dropped: the data plane has closed it
	isLost      bool // the server has lost power, and the data plane still counts the leg as open
	isDoubted   bool // it is lost, and the data plane probes it
	wasReset    bool
	got, done   bool // got: the request is in the server's kernel; done: the program has executed it
	lacks       uint64
	queue       uint64 // writes of earlier requests that are in the server's kernel but not executed
}

// pending returns the writes that are in the server's kernel but not executed.
func (l *leg) pending(write uint64) uint64 {
	if l.got && !l.done {
		return l.queue | write
	}
	return l.queue
}

func newWorld(seed uint64, verbose bool) *world {
	w := &world{verbose: verbose, rng: rand.New(rand.NewPCG(seed, 17)), now: time.Unix(1e9, 0), closing: None, seen: map[string]int{}, reported: map[LegProblemReported]time.Time{}}
	w.smart, w.calm, w.kinds = w.rng.IntN(2) == 0, 5+w.rng.IntN(40), uint(w.rng.Uint32()|w.rng.Uint32())
	w.limits = rand.New(rand.NewPCG(seed, 18))
	w.busy, w.hasUnit = w.rng.IntN(9), w.rng.IntN(2) == 0
	stateful := func(name string) configs.Service {
		return configs.Service{Name: name, Stateful: true, Legs: 2, Health: configs.Health{Watch: true}}
	}
	w.services = groupOf(serverNames, stateful("db"), stateful("api"))
	for s := range w.hosts {
		w.hosts[s].up = true
	}
	w.boot()
	return w
}

func (w *world) logf(format string, args ...any) {
	if w.verbose {
		w.log = append(w.log, fmt.Sprintf(format, args...))
	}
}

func (w *world) fail(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
		w.logf("FAILED: %v", w.err)
	}
}

func (w *world) reaches(s int) bool { return w.hosts[s].up && !w.hosts[s].cut }

// coming returns the writes that server s will still execute if it does not fail.
func (w *world) coming(s int) uint64 {
	all := w.hosts[s].kernel
	for _, c := range w.clients {
		if l := c.legs[s]; c.open && l.on {
			all |= l.queue
			if c.waiting {
				all |= c.write
			}
		}
	}
	return all
}

// ---- clients and servers ----

func (w *world) connect(c int) bool {
	k := &w.clients[c]
	if k.open {
		return false
	}
	v := w.rng.IntN(2)
	for s := range w.hosts {
		if w.mode[s] != conn.ServerOut && !w.reaches(s) {
			w.report(v, s, c, pick(w.hosts[s].cut, IsSilent, HasRefused))
			return true
		}
	}
	*k = client{open: true, opened: w.now, service: v}
	for s := range k.legs {
		k.legs[s] = leg{on: w.mode[s] != conn.ServerOut, dropped: w.mode[s] == conn.ServerOut}
	}
	w.logf("client %d connects", c)
	return true
}

func (w *world) request(c int) bool {
	k := &w.clients[c]
	free := k.open && (!k.waiting || k.answered)
	for _, l := range k.legs {
		free = free && (!k.waiting || l.got || l.dropped) // the data plane has acknowledged the previous request
	}
	if free && !k.legs[0].on && !k.legs[1].on {
		w.end(c) // no leg is left, so the data plane resets the connection
		return true
	}
	if !free {
		return false
	}
	for s := range k.legs {
		l := &k.legs[s]
		l.queue = l.pending(k.write)
		l.got, l.done, l.lacks = false, false, 0
	}
	k.waiting, k.answered, k.write, k.known = true, false, 0, w.confirmed
	if w.rng.IntN(2) == 0 && w.written < 60 {
		k.write = 1 << w.written
		w.written++
	}
	w.logf("client %d sends a request, write %x", c, k.write)
	return true
}

// acknowledge checks the data plane's acknowledgement of a client's request: each server must have the request, or
// be marked as stale on disk. After an operator has promoted a server, data of the other one may be lost.
func (w *world) acknowledge(k *client) {
	for s, l := range k.legs {
		if !l.got && w.disk.Servers[s].Stale == nil && w.disk.Servers[1-s].Stale == nil {
			w.fail("the data plane acknowledges a request that %s lacks, but %[1]s is in sync on disk", serverNames[s])
		}
	}
}

func (w *world) deliver(c, s int) bool {
	k := &w.clients[c]
	l := &k.legs[s]
	isDue := k.open && k.waiting && !l.got
	otherHasIt := k.legs[1-s].got && !k.legs[1-s].dropped
	isHeld := w.frozen[k.service] && !otherHasIt
	if !isDue || isHeld || w.mode[s] == conn.ServerOut {
		return false
	}
	switch {
	case !l.on && l.dropped:
		return false
	case l.isLost && w.reaches(s):
		l.isLost, l.wasReset = false, true
	case l.isLost:
		w.report(k.service, s, c, IsSilent)
	case !l.on && s == w.primary():
		w.report(k.service, s, c, HasEnded)
	case !l.on:
		w.report(k.service, s, c, HasMissed)
	case !w.reaches(s):
		w.report(k.service, s, c, IsSilent)
	default:
		l.got = true
		w.logf("request of client %d reaches s%d", c, s+1)
		if o := k.legs[1-s]; o.got || o.dropped {
			w.acknowledge(k)
		}
	}
	return true
}

func (w *world) primary() int { return w.disk.Primary }

func (w *world) execute(c, s int) bool {
	k, h := &w.clients[c], &w.hosts[s]
	l := &k.legs[s]
	if !k.open || !l.on || l.pending(1) == 0 || !h.up {
		return false
	}
	if h.hung {
		if k.legs[1-s].done && l.on {
			w.report(k.service, s, c, Lags)
			return true
		}
		return false
	}
	h.data |= l.pending(k.write)
	l.queue = 0
	if l.got && !l.done {
		l.done, l.lacks = true, k.known&^h.data
	}
	w.logf("s%d executes the request of client %d", s+1, c)
	return true
}

func (w *world) executeOrphans(s int) bool {
	h := &w.hosts[s]
	if !h.up || h.hung || h.kernel == 0 {
		return false
	}
	h.data, h.kernel = h.data|h.kernel, 0
	return true
}

func (w *world) answer(c int) bool {
	k := &w.clients[c]
	s := w.active[k.service]
	if !k.open || !k.waiting || k.answered || s == None {
		return false
	}
	l := k.legs[s]
	if !l.on && w.mode[1-s] == conn.ServerOut {
		w.logf("client %d has no leg at the primary: reset", c)
		w.end(c)
		return true
	}
	if !l.on || !l.done || !w.reaches(s) {
		return false
	}
	if isGated := !w.open[k.service] && w.mode[1-s] != conn.ServerOut; isGated && !k.legs[1-s].got {
		return false // the gate waits for the other server
	}
	if lost := l.lacks & w.confirmed &^ (w.hosts[s].data | w.coming(s)); lost != 0 {
		w.fail("client %d gets responses of s%d, which lacks %x", c, s+1, lost)
	}
	k.answered = true
	w.seen["response"]++
	w.confirmed |= k.write
	w.promised |= k.write
	w.logf("client %d gets responses of s%d", c, s+1)
	return true
}

// vanish makes a client disappear without closing its connection.
func (w *world) vanish(c int) bool {
	if !w.clients[c].open {
		return false
	}
	w.logf("client %d vanishes", c)
	w.end(c)
	return true
}

func (w *world) end(c int) {
	k := &w.clients[c]
	for s := range k.legs {
		l, o := &k.legs[s], &k.legs[1-s]
		if l.on {
			w.hosts[s].kernel |= l.pending(k.write)
		}
		if k.waiting && !l.got && o.got && !l.dropped && w.mode[s] != conn.ServerOut {
			w.missed[s] = true
			w.report(k.service, s, c, HasPartialWrite)
		}
	}
	*k = client{}
	w.excuse()
}

func (w *world) report(v, s, c int, t LegProblem) {
	r := LegProblemReported{v, s, t, conn.ID{Slot: uint32(c)}}
	if w.group != nil && w.now.Sub(w.reported[r]) > 50*time.Millisecond {
		w.reported[r] = w.now
		w.inbox = append(w.inbox, r)
	}
}

func pick[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

// ---- faults ----

func (w *world) crash(s int) bool {
	h := &w.hosts[s]
	if !h.up {
		return false
	}
	w.endProgram(s)
	return true
}

func (w *world) endProgram(s int) {
	h := &w.hosts[s]
	keeps := w.rng.IntN(2) == 0
	w.logf("s%d crashes, keeps its data: %t", s+1, keeps)
	h.up, h.hung, h.noticed, h.lost, h.kernel = false, false, false, true, 0
	if !keeps {
		h.data, h.copied = h.data&h.snapshot, false
	}
	if !h.watch.opened.IsZero() && h.watch.endedAt.IsZero() {
		h.watch.endedAt = w.now
	}
	for c := range w.clients {
		l := &w.clients[c].legs[s]
		l.on, l.done, l.queue = false, false, 0
	}
	w.suspend(s)
	w.disconnect(s)
	w.excuse()
}

// powerOff ends a server's program without a FIN. Its machine stays unreachable until the cut is healed.
func (w *world) powerOff(s int) bool {
	h := &w.hosts[s]
	if !h.up || h.cut {
		return false
	}
	w.logf("s%d loses power", s+1)
	for c := range w.clients {
		l := &w.clients[c].legs[s]
		l.isLost = l.isLost || l.on
	}
	h.cut = true
	w.endProgram(s)
	return true
}

// suspend does what the data plane does while no daemon runs: if all connections of the active server have ended,
// no server is active.
func (w *world) suspend(s int) {
	if w.group == nil && !w.hosts[s].up && w.active[0] == s {
		w.active = [2]int{None, None}
	}
}

// excuse removes writes from `confirmed` that no gateway could save, because every server that was in sync has lost them.
func (w *world) excuse() {
	versions := append([]Decisions{w.disk}, w.writes...)
	if w.group != nil {
		versions = append(versions, w.group.hardState.decided)
	}
	for _, r := range versions {
		p := r.Primary
		b := 1 - p
		primary, backup := &w.hosts[p], &w.hosts[b]
		isAnyInDoubt := w.unclean || w.missed[0] || w.missed[1]
		primaryMayLack := primary.lost || r.Servers[p].Missed != nil
		backupMayLack := backup.lost || r.Servers[b].Missed != nil || isAnyInDoubt
		switch {
		case r.Servers[b].Stale != nil:
			w.confirmed &= primary.data | w.coming(p)
		case primaryMayLack && backupMayLack:
			w.confirmed &= (primary.data | w.coming(p)) & (backup.data | w.coming(b))
		}
	}
	w.confirmed &= w.hosts[0].data | w.hosts[1].data | w.coming(0) | w.coming(1)
}

// disconnect breaks the watch of a server, if the daemon can notice that now.
func (w *world) disconnect(s int) {
	if h := &w.hosts[s]; w.group != nil && !h.watch.opened.IsZero() && !h.cut {
		lastSeenAt := cmp.Or(h.watch.endedAt, w.now).Add(-time.Microsecond)
		w.inbox = append(w.inbox, RestartWatchBroken{0, s, lastSeenAt}, RestartWatchBroken{1, s, lastSeenAt})
		h.watch = watch{}
	}
}

// openWatch begins the watch of a server, or reports that this has failed.
func (w *world) openWatch(s int) bool {
	h := &w.hosts[s]
	if w.group == nil || !h.watch.opened.IsZero() {
		return false
	}
	if w.reaches(s) {
		h.watch = watch{opened: w.now, life: h.life}
	}
	if w.reaches(s) || !w.group.restarts.isUnwatched[0][s] && len(w.inbox) == 0 {
		w.inbox = append(w.inbox, RestartWatchChanged{0, s, w.reaches(s)}, RestartWatchChanged{1, s, w.reaches(s)})
	}
	return true
}

// start starts a server. If the daemon does not know yet that the program has ended, the server may respond without its lost
// writes until the daemon has found that out, as a single server would. They remain in w.promised.
func (w *world) start(s int) bool {
	h := &w.hosts[s]
	if h.up {
		return false
	}
	if isNoticeable := w.smart && (w.group == nil || h.cut); !h.noticed && !isNoticeable {
		w.confirmed &= h.data
	}
	h.up = true
	h.life++
	w.logf("s%d starts", s+1)
	return true
}

func (w *world) hang(s int) bool {
	h := &w.hosts[s]
	h.hung = h.up && !h.hung
	w.logf("s%d hangs: %t", s+1, h.hung)
	return true
}

func (w *world) cut(s int) bool {
	h := &w.hosts[s]
	h.cut = !h.cut
	w.logf("s%d is cut off: %t", s+1, h.cut)
	if !h.watch.endedAt.IsZero() || w.rng.IntN(2) == 0 {
		w.disconnect(s)
	}
	return true
}

// differ reports to the group that the servers' responses differ.
func (w *world) differ() bool {
	if w.group == nil || w.rng.IntN(3) > 0 {
		return false
	}
	w.inbox = append(w.inbox, ResponsesCompared{Service: w.rng.IntN(2), Place: "line 7", Delivered: w.rng.IntN(2) == 0})
	return true
}

func (w *world) heal(s int) bool {
	h := &w.hosts[s]
	return h.hung && w.hang(s) || h.cut && w.cut(s)
}

// ---- the daemon ----

// boot starts the gateway's host. Its connection table is empty.
func (w *world) boot() {
	w.logf("the gateway boots")
	w.mode, w.active, w.frozen, w.missed = [2]conn.ServerState{}, [2]int{None, None}, [2]bool{}, [2]bool{}
	w.open = [2]bool{}
	w.planes++
	w.startDaemon(None)
}

func (w *world) startDaemon(active int) {
	var effects []Effect
	w.inbox, w.checks, w.counts, w.probes, w.closing = nil, nil, nil, nil, None
	w.wakes = nil
	clear(w.reported)
	w.group, effects = New(w.services, restore(w.disk, w.services, w.now), StartupState{Plane: fmt.Sprint("p", w.planes), Active: active, SeenAt: w.seenAt}, w.now)
	if !w.diskUsed {
		w.disk = w.group.Decisions() // the checks of this test need its servers
		w.diskUsed = true
	}
	w.carryOut(effects)
}

// reload replaces the daemon in order. The next daemon inherits the watch.
func (w *world) reload() bool {
	for len(w.inbox)+len(w.writes) > 0 && w.group != nil {
		_ = w.daemon() || w.write()
	}
	if w.group == nil {
		return false
	}
	w.logf("the daemon reloads")
	w.group, w.seenAt = nil, w.now
	return w.restartDaemon()
}

func (w *world) killDaemon() bool {
	if w.group == nil {
		return false
	}
	w.logf("the daemon dies")
	if n := len(w.writes); n > 0 && w.rng.IntN(2) == 0 {
		w.disk = w.writes[n-1]
	}
	w.group, w.writes, w.inbox, w.seenAt = nil, nil, nil, w.now
	for s := range w.hosts {
		w.hosts[s].watch = watch{}
		w.suspend(s)
	}
	w.excuse()
	return true
}

func (w *world) restartDaemon() bool {
	if w.group != nil {
		return false
	}
	w.logf("the daemon starts")
	w.doubt(0)
	w.doubt(1)
	w.startDaemon(pick(w.active[0] == w.active[1], w.active[0], None))
	return true
}

// crashMachine crashes the gateway's host, so all connections are lost.
func (w *world) crashMachine() bool {
	w.killDaemon()
	w.logf("the gateway crashes")
	for c := range w.clients {
		if w.clients[c].open {
			w.end(c)
		}
	}
	w.boot()
	w.unclean = true
	w.excuse()
	return true
}

// stop stops the gateway cleanly and starts it again. The watch ends with it.
func (w *world) stop() bool {
	if w.group == nil || !w.group.startup.mayHaveConnections() {
		return false
	}
	w.logf("the gateway stops")
	for c := range w.clients {
		if w.clients[c].open {
			w.end(c)
		}
	}
	w.carryOut(w.group.Step(w.now, GatewayStopped{w.loads()}))
	for len(w.writes) > 0 {
		w.write()
	}
	w.hosts[0].watch, w.hosts[1].watch = watch{}, watch{}
	w.boot()
	return true
}

// nextEvent takes an event from the daemon's inbox.
func (w *world) nextEvent() Event {
	ev := w.inbox[0]
	w.inbox = w.inbox[1:]
	switch e := ev.(type) {
	case CheckDone:
		w.hosts[e.Server].noticed = w.hosts[e.Server].noticed || e.Result == Refused
	case RestartWatchBroken: // the daemon notices the exit, even if the program already runs again
		w.hosts[e.Server].noticed = w.hosts[e.Server].noticed || w.smart && e.Service == 1
	}
	return ev
}

func (w *world) daemon() bool {
	if w.group == nil || len(w.inbox) == 0 || w.calm > 0 && w.rng.IntN(10) < w.busy {
		return false
	}
	ev := w.nextEvent()
	for IsResultOfCheck(ev) && len(w.inbox) > 0 && IsResultOfCheck(w.inbox[0]) && w.rng.IntN(2) == 0 { // as in a group of many services
		w.group.Record(w.now, ev)
		w.seen["batch"]++
		ev = w.nextEvent()
	}
	backup := w.group.hardState.decided.Servers[1-w.group.hardState.primary()]
	wasTrusted := backup.Diverged == nil && backup.Stale == nil // otherwise only an operator can have promoted it
	effects := w.group.Step(w.now, ev)
	if e, ok := ev.(ResponsesCompared); ok && e.Delivered && wasTrusted {
		w.checkDistrusted()
	}
	if w.verbose && len(effects) > 0 {
		w.logf("daemon: %s", describe(ev))
	}
	w.carryOut(effects)
	return true
}

// checkDistrusted fails if the backup could still become primary by itself.
func (w *world) checkDistrusted() {
	g := w.group
	backup := 1 - g.hardState.primary()
	isPromoted := g.hardState.next != nil && g.hardState.next.Primary == backup
	if isPromoted || g.failover.successor != None || g.failover.canSucceed(backup, time.Time{}) {
		w.fail("s%d can take over after a difference that a client has got", backup+1)
	}
}

// describe returns an event or an effect as one line of text.
func describe(x any) string {
	text := fmt.Sprintf("%T%+v", x, x)
	if e, ok := x.(WriteDecisions); ok {
		b, err := PersistentState{Groups: []Decisions{e.Decisions}}.Encode()
		text = fmt.Sprintf("Write %s %v", b, err)
	}
	return strings.TrimPrefix(text, "servers.")
}

// carryOut carries out effects. Sometimes the daemon dies before it has carried out all of them.
func (w *world) carryOut(effects []Effect) {
	for _, e := range effects {
		if w.calm > 0 && w.rng.IntN(500) == 0 && w.killDaemon() {
			return
		}
		if _, ok := e.(CheckServer); !ok && w.verbose {
			w.logf("   %s", describe(e))
		}
		w.seen[fmt.Sprintf("%T", e)]++
		w.do(e)
		w.checkActive()
		w.checkGate()
	}
	w.checkDecisions()
}

func (w *world) do(e Effect) {
	switch e := e.(type) {
	case SetServerState:
		w.use(e)
	case SetActiveServer:
		w.active[e.Service] = e.Server
	case SetFreeze:
		w.frozen[e.Service] = e.On
		for s := range w.hosts {
			w.hosts[s].copied = false
		}
	case SetGate:
		w.open[e.Service] = e.Open
	case WriteDecisions:
		w.writes = append(w.writes, e.Decisions)
	case CheckServer:
		w.checks = append(w.checks, e)
	case CountConnections:
		w.counts = append(w.counts, e)
	case SetTimer:
		w.wakes = append(w.wakes, e)
	case SuspectRestart:
		w.doubt(e.Server)
	case ProbeLegs:
		w.probes = append(w.probes, e)
	case ConfirmIntentionalClose:
		if c := int(e.Conn.Slot); w.clients[c].open && !w.clients[c].legs[e.Server].on {
			w.end(c)
		}
	case ResetMissedCount:
		w.missed[e.Server] = false
	case DataLossAccepted:
		w.hosts[e.Server].lost = false
		if w.group.CopySource(0, 1-e.Server) != None {
			w.fail("s%d has lost data, and is the source for a copy", e.Server+1)
		}
	case CloseConnections:
		w.closing, w.mayJoin = e.Server, false
	case JoinServer:
		w.closing, w.mayJoin = e.Server, true
	}
}

func (w *world) use(e SetServerState) {
	if e.Service != 0 {
		return // the simulated servers have one mode for both services
	}
	if e.State == conn.ServerOut && w.disk.Servers[e.Server].Stale == nil {
		w.fail("s%d is Out before the decision is on disk", e.Server+1)
	}
	w.mode[e.Server] = e.State
	if e.State != conn.ServerOut {
		return
	}
	w.missed, w.unclean, w.hosts[e.Server].lost = [2]bool{}, false, false
	for c := range w.clients {
		l := &w.clients[c].legs[e.Server]
		if l.on {
			w.hosts[e.Server].kernel |= l.pending(w.clients[c].write)
		}
		l.on, l.isLost, l.dropped, l.queue = false, false, true, 0
	}
}

// checkActive fails if the services have different active servers, or an active server is stale.
func (w *world) checkActive() {
	if w.active[0] != None && w.active[1] != None && w.active[0] != w.active[1] {
		w.fail("two servers are active")
	}
	for _, s := range w.active {
		if s != None && w.disk.Servers[s].Stale != nil {
			w.fail("s%d is stale and active", s+1)
		}
	}
}

// checkGate fails if a gate is open although a crash could leave decisions that trust the backup.
func (w *world) checkGate() {
	for _, r := range append([]Decisions{w.disk}, w.writes...) {
		if (w.open[0] || w.open[1]) && !r.hasDivergence() {
			w.fail("a gate is open, but version %d has no divergence", r.Number)
		}
	}
}

func (w *world) checkDecisions() {
	r := w.disk
	if !slices.ContainsFunc(r.Servers, func(s ServerDecisions) bool { return s.Stale == nil }) {
		w.fail("all servers are stale")
	}
	if r.Servers[r.Primary].Stale != nil {
		w.fail("the primary is stale")
	}
}

func (w *world) write() bool {
	if len(w.writes) == 0 || w.group == nil {
		return false
	}
	was := w.disk
	w.disk = w.writes[0]
	if p := w.disk.Primary; p != was.Primary {
		if was.Servers[p].Diverged != nil && !w.forced && w.disk.Number != w.trusted {
			w.fail("a diverged server becomes primary")
		}
		w.forced = false
	}
	w.writes = w.writes[1:]
	if b, err := (PersistentState{Groups: []Decisions{w.disk}}).Encode(); err != nil {
		w.fail("%v", err)
	} else if _, err := Decode(b); err != nil {
		w.fail("%v", err)
	}
	w.inbox = append(w.inbox, DecisionsStored{w.disk.Number})
	return true
}

// check makes the health check that was requested first, or a random one.
func (w *world) check() bool {
	if w.group == nil || w.calm > 0 && w.rng.IntN(10) < w.busy {
		return false
	}
	c := CheckServer{Service: w.rng.IntN(2), Server: w.rng.IntN(2)}
	if n := len(w.checks); n > 0 {
		c, w.checks = w.checks[0], w.checks[1:]
	}
	h := &w.hosts[c.Server]
	e := CheckDone{Service: c.Service, Server: c.Server, Began: w.now, Result: Answered}
	switch {
	case h.cut:
		e.Result = Silent
	case !h.up:
		e.Result = Refused
	case h.hung:
		e.Result = pick(w.smart, Silent, Accepted)
	}
	if e.Result == Answered && w.smart {
		e.Identity = fmt.Sprintf("life %d of s%d", h.life, c.Server+1)
	}
	ok := e.Result >= Accepted
	w.inbox = append(w.inbox, e, HealthChanged{Service: c.Service, Server: c.Server, Up: ok, Reason: "a check failed"})
	return true
}

// wake reports the timers that are due.
func (w *world) wake() {
	all := len(w.wakes)
	w.wakes = slices.DeleteFunc(w.wakes, func(e SetTimer) bool { return !w.now.Before(e.At) })
	if len(w.wakes) < all && w.group != nil {
		w.inbox = append(w.inbox, TimerFired{})
	}
}

func (w *world) doubt(s int) {
	for c := range w.clients {
		l := &w.clients[c].legs[s]
		l.isDoubted = l.isLost
	}
}

// probe carries out the probe that was requested first.
func (w *world) probe() bool {
	if w.group == nil || len(w.probes) == 0 {
		return false
	}
	p := w.probes[0]
	w.probes = w.probes[1:]
	w.inbox = append(w.inbox, ProbeDone{p, w.answerTo(p)})
	return true
}

func (w *world) answerTo(p ProbeLegs) ProbeResult {
	h := &w.hosts[p.Server]
	if h.cut {
		return NoAnswer
	}
	isKept := h.up && !h.watch.opened.IsZero() && h.watch.life == h.life && !h.watch.opened.After(p.OpenedBy)
	isReset := false
	for c := range w.clients {
		k := &w.clients[c]
		l := &k.legs[p.Server]
		if l.isLost && l.isDoubted {
			l.isLost, l.wasReset = false, true
		}
		if k.open && k.service == p.Service && !k.opened.After(p.OpenedBy) {
			isKept = isKept || l.on || l.isLost
			isReset = isReset || l.wasReset && !l.dropped && k.legs[1-p.Server].on
		}
	}
	return pick(isKept, KeptConnection, pick(isReset, LostConnections, NoAnswer))
}

func (w *world) countConnections() bool {
	if w.group == nil || len(w.counts) == 0 {
		return false
	}
	id := w.counts[0].ID
	w.counts = w.counts[1:]
	w.inbox = append(w.inbox, ConnectionsCounted{id, w.loads()})
	return true
}

func (w *world) loads() [][]ConnCounts {
	all := [][]ConnCounts{make([]ConnCounts, 2), make([]ConnCounts, 2)}
	for s := range w.hosts {
		if w.missed[s] {
			all[0][s].Missed++
		}
	}
	for _, c := range w.clients {
		for s, l := range c.legs {
			to := &all[c.service][s]
			switch {
			case !c.open:
				continue
			case l.on, l.isLost:
				to.Legs++
			default:
				to.Without++
			}
			if c.waiting && !l.got && c.legs[1-s].got {
				to.Lacking++
			}
			if l.queue != 0 || c.answered && l.got && !l.done {
				to.Behind++
			}
		}
	}
	return all
}

// closeIdle closes a connection that has no leg at the server that is returning.
func (w *world) closeIdle() bool {
	if w.closing == None {
		return false
	}
	for c := range w.clients {
		if k := &w.clients[c]; k.open && !k.legs[w.closing].on {
			if !w.join(c, w.closing) {
				w.end(c)
			}
			return true
		}
	}
	w.closing = None
	return true
}

// join gives a connection that is at a boundary a leg at a returning server. The last client can never join.
func (w *world) join(c, s int) bool {
	k := &w.clients[c]
	isAtBoundary := !k.waiting || k.answered
	isReturning := w.mayJoin && w.group != nil && w.group.Returning() == s
	hasSoleLeg := k.legs[1-s].on // like may_join in the data plane, which resets a connection without any
	canJoin := c != len(w.clients)-1 && hasSoleLeg && isAtBoundary
	isServerReady := isReturning && w.reaches(s) && !w.hosts[s].hung
	if !canJoin || !isServerReady {
		return false
	}
	if !w.frozen[k.service] {
		w.fail("s%d joins a connection of a service that is not frozen", s+1)
	}
	k.legs[s] = leg{on: true, got: true, done: true}
	w.seen["joined"]++
	w.logf("s%d joins client %d", s+1, c)
	return true
}

// ---- the operator ----

// operate carries out a random command of an operator.
func (w *world) operate() bool {
	if w.group == nil {
		return false
	}
	actions := []Action{DrainServer, MaintServer, FreezeService, ThawService, ReadyServer, PromoteServer, DiscardServer}
	c := Operation{Action: actions[w.rng.IntN(len(actions))], Target: w.rng.IntN(2), Confirmed: true}
	c.Copied = w.hosts[c.Target].copied
	isDiverged := w.group.hardState.decided.Servers[c.Target].Diverged != nil
	if c.Action == ReadyServer && !c.Copied && isDiverged && w.frozen[0] && w.frozen[1] {
		return false // an operator does this only after copying the data
	}
	return w.operation(c)
}

// repair carries out the operator's next step to bring a stale or diverged server back.
func (w *world) repair() bool {
	s := 1 - w.primary()
	repairsDiverged := w.disk.Servers[s].Diverged != nil && w.limits.IntN(2) == 0
	needsCopy := w.disk.Servers[s].Stale != nil || repairsDiverged
	if w.group == nil || !needsCopy || !w.reaches(s) || w.hosts[s].hung {
		return false
	}
	for v := range w.frozen {
		if !w.frozen[v] {
			return w.operation(Operation{Action: FreezeService, Target: v, Confirmed: false})
		}
	}
	if !w.hosts[s].copied {
		return w.copyData(s)
	}
	return w.closing == None && w.operation(Operation{Action: ReadyServer, Target: s, Copied: true, Source: pick(w.hasUnit, serverNames[1-s], "")})
}

func (w *world) operation(c Operation) bool {
	c.Name = serverNames[c.Target]
	if c.Action == FreezeService && w.limits.IntN(2) == 0 {
		c.Limit = time.Duration(1+w.limits.IntN(100)) * time.Millisecond
	}
	if _, err := w.group.Cost(c, w.loads()); err != nil && !errors.Is(err, ErrLastServer) && !errors.Is(err, ErrNotReady) {
		w.fail("cost: %v", err)
	}
	p, _ := w.group.planner.plan(newCommand(c, w.services))
	effects, err := w.group.Do(w.now, c)
	if p == planTrust && err == nil {
		w.trusted = w.group.hardState.decided.Number
	}
	if p == planPromote && err == nil {
		w.forced = true
		w.confirmed &= w.hosts[c.Target].data | w.coming(c.Target) // writes that only the other server has are lost
	}
	hasOwnCopy := c.Copied && c.Source == ""
	confirmsData := c.Action == ReadyServer && (c.Confirmed || hasOwnCopy)
	vouches := c.Action == PromoteServer || confirmsData
	if vouches && err == nil {
		w.promised &= w.hosts[c.Target].data | w.coming(c.Target)
	}
	w.seen[fmt.Sprintf("command %d %t", p, err == nil)]++
	w.logf("operator: %+v: %v", c, err)
	w.carryOut(effects)
	return true
}

// copyData copies the primary's data to server s. This is possible during a freeze when the primary has
// executed all requests.
func (w *world) copyData(s int) bool {
	p := w.primary()
	needsCopy := w.mode[s] == conn.ServerOut || w.disk.Servers[s].Diverged != nil
	if s == p || !w.frozen[0] || !w.frozen[1] || !needsCopy || w.hosts[p].kernel != 0 || !w.hosts[p].up {
		return false
	}
	for _, c := range w.clients {
		isOnItsWay := c.waiting && c.legs[s].got && !c.legs[s].dropped && !c.legs[p].got // see deliver
		if c.open && (c.legs[p].pending(1) != 0 || isOnItsWay) {
			return false
		}
	}
	if w.hasUnit && (!w.isStatusCurrent() || w.group.CopySource(0, s) != p || w.group.CopySource(1, s) != p) {
		return false
	}
	destroyed := w.promised & w.hosts[s].data &^ w.hosts[p].data
	if w.hasUnit && destroyed != 0 {
		w.fail("the unit destroys %x on s%d", destroyed, s+1)
	}
	w.seen[pick(w.hasUnit, "copy by the unit", "copy by an operator")]++
	w.promised &^= destroyed
	w.hosts[s].data, w.hosts[s].kernel, w.hosts[s].copied = w.hosts[p].data, 0, true
	w.logf("operator copies the data to s%d", s+1)
	return true
}

// isStatusCurrent reports whether the daemon has got all that its checks and its watch have seen. A real status is late by up to a
// check's interval, which is why the unit waits a second before it writes.
func (w *world) isStatusCurrent() bool {
	isSeen := func(s int) bool {
		return w.reaches(s) && w.hosts[s].watch.endedAt.IsZero() && !w.hosts[s].watch.opened.IsZero()
	}
	return w.group != nil && len(w.inbox) == 0 && isSeen(0) && isSeen(1)
}

// checkStatus fails if the status says that the services would survive the loss of a server, although a confirmed write is gone
// from both servers.
func (w *world) checkStatus() {
	if !w.isStatusCurrent() || !w.group.Redundancy(0, w.now).Protected || !w.group.Redundancy(1, w.now).Protected {
		return
	}
	w.seen["protected"]++
	if gone := w.promised &^ (w.hosts[0].data | w.hosts[1].data | w.coming(0) | w.coming(1)); gone != 0 {
		w.fail("the status says yes, but %x is gone", gone)
	}
}
