package mirror

import (
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// layout says where the clients have their files. All use the same two file names.
type layout string

const (
	oneFolder  layout = "one folder"  // two users change the same files
	ownFolders layout = "own folders" // the clients share a user, and each works in another folder
	ownRoots   layout = "own roots"   // each client is another user, so equal paths lead to different files
)

// conditions are the same throughout a schedule.
type conditions struct {
	layout       layout
	faultOdds    int  // one operation of a server in so many fails; 0: none fails
	isSlow       bool // any timeout may expire
	dropsLinks   bool // a client may vanish during an upload, and connect again
	pauses       bool // a client may pause an upload, and use another session meanwhile
	copies       bool // the clients also copy files
	hidesUploads bool // the servers give a new file its name only when it is complete, like ProFTPD with HiddenStores
}

// world has two servers and three clients. Any client can be overtaken between any two servers.
type world struct {
	*rand.Rand
	conditions
	running          []func() (struct{}, bool)
	disks            [2]map[string]*[]byte
	isStale          [2]bool
	isUnverified     bool
	isFrozen         bool
	inFlight         int // writes
	locks            []held
	stamps           map[string]uint64
	confirmed        [][]uint16       // for each confirmed write, the servers that have executed it
	openFiles        map[*[]byte]bool // those that a server is receiving
	hasMovedOpenFile bool             // the gateway cannot order the writes of that file any more
	outOfReach       []*[]byte        // files that the gateway cannot compare: see recordReach
	complaint        string           // what a client has suffered that one server would have spared it
}

// held is a step whose locks a client holds.
type held struct {
	Step
	by *client
}

// client executes one write.
type client struct {
	*world
	Write
	yield    func(struct{}) bool
	order    []uint16 // each session may have another primary
	home     string   // its folder on the disks
	letter   byte     // the content of its uploads
	isLost   [2]bool
	open     [2]*[]byte
	executed []uint16

	hasStopped      [2]bool // the server stores no more data
	isBrokenOff     bool
	isSilent        bool // it has paused, or its link has dropped
	hasVanished     bool // its link has dropped
	awaitsPathAgain bool // after a silence
	hasEnded        bool
}

// TestRandom checks that servers that are not stale have equal files and all confirmed writes, that only a fault or a race for
// one file costs a server, and that no client is refused for another client's file, or waits for a client that has vanished.
func TestRandom(t *testing.T) {
	schedules := labtest.Size[uint64](20_000, 60_000, 300_000)
	for schedule, seed := uint64(0), labtest.Seed(t); schedule < schedules; schedule++ {
		w := &world{Rand: rand.New(rand.NewPCG(seed, schedule)), disks: [2]map[string]*[]byte{{}, {}}}
		w.stamps, w.openFiles = map[string]uint64{}, map[*[]byte]bool{}
		w.conditions = conditions{
			layout:    []layout{oneFolder, oneFolder, ownFolders, ownRoots}[w.IntN(4)],
			faultOdds: []int{0, 0, 8, 40, 400}[w.IntN(5)],
			isSlow:    w.IntN(2) == 0, dropsLinks: w.IntN(2) == 0, pauses: w.IntN(4) == 0,
			copies: w.IntN(4) == 0, hidesUploads: w.IntN(4) == 0,
		}
		w.run()
		if problem := w.problem(); problem != "" {
			t.Fatalf("seed %d, schedule %d, %+v: %s", seed, schedule, w.conditions, problem)
		}
	}
}

func (w *world) run() {
	for number := range 3 {
		w.start(func(yield func(struct{}) bool) {
			for turn := range 3 {
				c := w.newClient(number, byte('A'+3*number+turn))
				w.start(c.write)
				for !c.hasEnded && !c.isSilent {
					yield(struct{}{})
				}
			}
		})
	}
	for len(w.running) > 0 {
		i := w.IntN(len(w.running))
		for range 1 + w.IntN(8) {
			if _, goesOn := w.running[i](); !goesOn {
				w.running = slices.Delete(w.running, i, i+1)
				break
			}
		}
	}
}

func (w *world) start(work iter.Seq[struct{}]) {
	next, _ := iter.Pull(work) // run continues each to its end
	w.running = append(w.running, next)
}

func (w *world) problem() string {
	areBothUp := w.isStale == [2]bool{}
	areEqual := maps.EqualFunc(w.disks[0], w.disks[1], func(a, b *[]byte) bool {
		return slices.Equal(*a, *b) || slices.Contains(w.outOfReach, a) || slices.Contains(w.outOfReach, b)
	})
	switch {
	case w.complaint != "":
		return w.complaint
	case areBothUp && !areEqual && !w.isUnverified:
		return "both servers are up, and have different files"
	case !areBothUp && w.faultOdds == 0 && !w.mayRace() && !w.hasMovedOpenFile:
		return "nothing has failed, but a server is stale"
	case w.isUnverified && w.faultOdds == 0 && w.layout != oneFolder && !w.hidesUploads && !w.mayRace():
		return "nothing has failed, but the service is unverified"
	}
	for _, executed := range w.confirmed {
		for server, isStale := range w.isStale {
			if !isStale && !slices.Contains(executed, uint16(server)) {
				return "a server that is up lacks a confirmed write"
			}
		}
	}
	return ""
}

// mayRace reports whether two writes of one file can go on at once, because a timeout has expired, or a copy meets another
// user's upload. A client that connects again shares its files with its former session.
func (c conditions) mayRace() bool {
	if c.layout == oneFolder {
		return c.pauses || c.isSlow || c.dropsLinks || c.copies
	}
	return c.pauses || c.isSlow && c.dropsLinks
}

func (w *world) fails() bool    { return w.faultOdds > 0 && w.IntN(w.faultOdds) == 0 }
func (w *world) timesOut() bool { return w.isSlow && w.IntN(6) == 0 }

func (w *world) newClient(number int, letter byte) *client {
	c := &client{world: w, letter: letter, order: [][]uint16{{0, 1}, {1, 0}}[number%2]}
	c.Write = Write{IsMirrored: true, LagLimit: 20 * time.Millisecond}
	name := func() string { return strconv.Itoa(c.IntN(2)) }
	c.Command = wire.Command{Verb: []string{"STOR", "STOR", "APPE", "DELE"}[c.IntN(4)], Argument: name()}
	switch {
	case c.IntN(4) == 0:
		c.Command.Verb = "RNTO"
		c.Prefix = wire.Command{Verb: "RNFR", Argument: name()}
	case w.copies && c.IntN(4) == 0:
		c.Command = wire.Command{Verb: "SITE", Argument: "CPTO " + name()}
		c.Prefix = wire.Command{Verb: "SITE", Argument: "CPFR " + name()}
	case c.Command.Verb == "STOR" && c.IntN(3) == 0:
		c.Prefix = wire.Command{Verb: "REST", Argument: "1"}
	}
	switch own := fmt.Sprint("/camera", number); w.layout {
	case oneFolder:
		c.User = name()
	case ownFolders:
		c.home, c.Directory = own, own
	case ownRoots:
		c.home, c.User = own, own
	}
	return c
}

func (c *client) write(yield func(struct{}) bool) {
	c.yield = yield
	reply := c.Run(c.do)
	if reply.IsPositive() {
		c.confirmed = append(c.confirmed, c.executed)
	}
	if reply.Has("450") && c.faultOdds == 0 && c.layout != oneFolder {
		c.complaint = "a client has its own folder, and gets " + string(reply)
	}
	c.unlock(Lock)
	c.unlock(Order)
	c.inFlight--
	c.hasEnded = true
}

// pathOf returns a file's key on the disks.
func (c *client) pathOf(name string) string { return c.home + "/" + name }

func (c *client) do(step Step) (stepResult StepResult) {
	c.yield(struct{}{})
	switch step.Action {
	case Lock, Order:
		stepResult.HasFailed = !c.lock(step)
	case Begin:
		c.begin()
	case Unlock:
		c.release(step.Text)
	case Probe:
		stepResult.HasFailed = c.holderOf(step) != nil
	case Stamp:
		stepResult.Stamp = c.stamps[step.Text]
	case Touch:
		c.stamps[step.Text]++
	case Keep:
		stepResult.HasFailed = !c.keep(step.Servers)
	case Doubt:
		c.isUnverified = true
	case Enter:
		stepResult.Responses = c.atEach(step.Servers, func(uint16) wire.Reply { return "250" })
	case Prepare:
		c.isLost = [2]bool{}
		up := slices.DeleteFunc(slices.Clone(c.order), func(server uint16) bool { return c.isStale[server] })
		stepResult.Responses = c.atEach(up, func(uint16) wire.Reply { return "200" })
	case Open:
		defer c.unlock(Order)
		if stepResult.HasFailed = c.timesOut(); stepResult.HasFailed {
			c.unlock(Order)
		}
		stepResult.Responses = c.atEach(step.Servers, c.openFile)
	case Transfer:
		stepResult = c.transfer(step)
	case Finish:
		stepResult.Responses = c.atEach(step.Servers, c.closeFile)
	case Ask, Size, Digest:
		if step.Action == Digest || step.Action == Ask && c.timesOut() {
			c.unlock(Order)
		}
		stepResult.Responses = c.atEach(step.Servers, func(server uint16) wire.Reply { return c.ask(server, step) })
	default:
	}
	return stepResult
}

// begin waits for the end of a freeze, which lasts until no write is in flight.
func (c *client) begin() {
	c.isFrozen = c.isFrozen || c.IntN(20) == 0
	for c.isFrozen && c.inFlight > 0 {
		c.yield(struct{}{})
	}
	c.isFrozen = false
	c.inFlight++
}

// holderOf returns a client whose locks are in the way of a step, or nil.
func (w *world) holderOf(step Step) *client {
	excludes := func(a, b Step) bool { return slices.ContainsFunc(a.Exclusive, b.hasLock) }
	for _, h := range w.locks {
		if excludes(h.Step, step) || excludes(step, h.Step) {
			return h.by
		}
	}
	return nil
}

func (s Step) hasLock(name string) bool {
	return slices.Contains(s.Exclusive, name) || slices.Contains(s.Shared, name)
}

func (c *client) lock(step Step) bool {
	const standstill = 100_000 // turns
	c.awaitsPathAgain = c.open != [2]*[]byte{} && step.hasLock(c.pathLocks()[0])
	defer func() { c.awaitsPathAgain = false }()
	for turns := 0; ; turns++ {
		holder := c.holderOf(step)
		switch {
		case holder == nil:
			c.locks = append(c.locks, held{step, c})
			return true
		case step.Timeout == noWait, step.Timeout > 0 && (holder.isStalled() || c.timesOut()):
			return false
		case holder.isSilent:
			c.complaint = "a client waits for an upload whose link has dropped"
		case turns > standstill:
			c.complaint = "clients wait for each other"
			return false
		}
		c.yield(struct{}{})
	}
}

// isStalled reports whether an upload waits for its client, or for its repetition in another session. Both outlast any timeout.
func (c *client) isStalled() bool {
	return c.isSilent || c.awaitsPathAgain && c.holderOf(Step{Exclusive: c.pathLocks()}) != nil
}

func (c *client) release(name string) {
	c.locks = slices.DeleteFunc(c.locks, func(h held) bool { return h.by == c && h.hasLock(name) })
}

func (c *client) unlock(action StepKind) {
	c.locks = slices.DeleteFunc(c.locks, func(h held) bool { return h.by == c && h.Action == action })
}

func (w *world) keep(servers []uint16) bool {
	if len(servers) == 1 && !w.isStale[servers[0]] {
		w.isStale[1-servers[0]] = true
	}
	return len(servers) == 2 || !w.isStale[servers[0]]
}

// atEach runs an operation at the servers, in any order. A server can be lost before it, or before its reply.
func (c *client) atEach(servers []uint16, operate func(server uint16) wire.Reply) Responses {
	all := make(Responses, len(servers))
	for _, i := range c.Perm(len(servers)) {
		c.yield(struct{}{})
		server := servers[i]
		all[i].Server = server
		if !c.isLost[server] && !c.fails() {
			all[i].Reply = operate(server)
		}
		if c.fails() {
			all[i].Reply = wire.Lost
		}
		c.isLost[server] = all[i].Reply == wire.Lost
	}
	return all
}

func (c *client) ask(server uint16, step Step) wire.Reply {
	disk, name := c.disks[server], c.pathOf(c.Command.Argument)
	switch {
	case step.Action != Ask:
		name = c.pathOf(step.Text)
		c.recordReach(disk[name], c.open[server])
	case c.Prefix.Verb != "" && !c.isUpload():
		name = c.pathOf(c.Prefix.Paths()[0])
	}
	file := disk[name]
	switch {
	case step.Action == Ask && step.Text == c.Prefix.String():
		return "350"
	case file == nil:
		return "550"
	case step.Action == Size:
		return wire.Reply(fmt.Sprint("213 ", len(*file)))
	case step.Action == Digest:
		return wire.Reply("213 " + string(*file))
	}
	switch target := c.pathOf(c.Command.Paths()[0]); c.Command.Verb {
	case "DELE":
		delete(disk, name)
	case "RNTO":
		delete(disk, name)
		disk[target] = file
		c.hasMovedOpenFile = c.hasMovedOpenFile || c.openFiles[file] && c.layout == oneFolder
	default:
		disk[target] = new(slices.Clone(*file))
	}
	c.executed = append(c.executed, server)
	return "250"
}

// recordReach notes a limit (docs/GUARANTEES.md) when the gateway examines the file that it has found at an upload's path. If the
// uploaded file has been renamed, the gateway does not notice that if the path has another file, or if the client has vanished.
func (c *client) recordReach(found, uploaded *[]byte) {
	if uploaded != nil && found != uploaded && (found != nil || c.hasVanished) {
		c.outOfReach = append(c.outOfReach, uploaded)
	}
}

func (c *client) replacesFile() bool { return c.Command.Verb == "STOR" && c.Prefix.Verb == "" }

func (c *client) openFile(server uint16) wire.Reply {
	disk, name := c.disks[server], c.pathOf(c.Command.Argument)
	if c.hidesUploads && c.replacesFile() {
		c.open[server] = new([]byte)
		return "150"
	}
	if disk[name] == nil {
		disk[name] = new([]byte)
	}
	c.open[server] = disk[name]
	c.openFiles[disk[name]] = true
	if c.replacesFile() {
		*disk[name] = nil
	}
	return "150"
}

// transfer stores some bytes. The client may pause, break off or vanish, and each server may stop early, as with a full disk.
func (c *client) transfer(step Step) (stepResult StepResult) {
	start, _ := strconv.Atoi(c.Prefix.Argument)
	for offset := range c.IntN(4) {
		if c.pauses && c.IntN(4) == 0 {
			c.fallSilent(step)
			stepResult.HasFailed = !c.lock(Step{Action: Lock, Exclusive: step.Exclusive, Timeout: step.Timeout})
		}
		c.atEach(step.Servers, func(server uint16) wire.Reply {
			if c.hasStopped[server] = c.hasStopped[server] || c.fails(); !c.hasStopped[server] {
				c.store(c.open[server], start+offset)
			}
			return "200"
		})
	}
	c.isBrokenOff = c.IntN(4) == 0
	if c.dropsLinks && c.IntN(3) == 0 {
		c.fallSilent(step)
		c.isBrokenOff, c.hasVanished = true, true
		return StepResult{HasFailed: true, WasSilent: true}
	}
	return stepResult
}

func (c *client) fallSilent(transfer Step) {
	for _, name := range transfer.Exclusive {
		c.release(name)
	}
	c.isSilent = true
	for range c.IntN(150) {
		c.yield(struct{}{})
	}
	c.isSilent = false
}

func (c *client) closeFile(server uint16) wire.Reply {
	delete(c.openFiles, c.open[server])
	if c.isBrokenOff || c.hasStopped[server] {
		return Aborted
	}
	if c.hidesUploads && c.replacesFile() {
		c.disks[server][c.pathOf(c.Command.Argument)] = c.open[server]
	}
	c.executed = append(c.executed, server)
	return "226"
}

func (c *client) store(file *[]byte, offset int) {
	if c.Command.Verb == "APPE" {
		offset = len(*file)
	}
	*file = append(*file, make([]byte, max(0, offset+1-len(*file)))...)
	(*file)[offset] = c.letter
}
