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
	"sttcp/proxy/front/ftpfront/wire"
)

// world has two servers, and clients that change the same two files. Any client can be overtaken between any two servers.
type world struct {
	*rand.Rand
	faultOdds int // one operation of a server in so many fails; 0: none fails, and no timeout expires
	disks     [2]map[string]*[]byte
	isStale   [2]bool
	locks     []held
	stamps    map[string]uint64
	confirmed [][]uint16 // for each confirmed write, the servers that have executed it
}

// held is a step whose locks a client holds.
type held struct {
	Step
	by *client
}

type client struct {
	*world
	Write
	yield    func(struct{}) bool
	order    []uint16 // each session may have another primary
	letter   byte     // the content of its uploads
	isLost   [2]bool
	open     [2]*[]byte
	executed []uint16
}

// TestRandom checks that servers that are not stale have equal files and all confirmed writes, and that only a fault costs a server.
func TestRandom(t *testing.T) {
	schedules := labtest.Size[uint64](20_000, 60_000, 300_000)
	for schedule, seed := uint64(0), labtest.Seed(t); schedule < schedules; schedule++ {
		w := &world{Rand: rand.New(rand.NewPCG(seed, schedule)), disks: [2]map[string]*[]byte{{}, {}}}
		w.stamps = map[string]uint64{}
		w.faultOdds = []int{0, 8, 40, 400}[schedule%4]
		w.run()
		if problem := w.problem(); problem != "" {
			t.Fatalf("seed %d, schedule %d: %s", seed, schedule, problem)
		}
	}
}

func (w *world) run() {
	var running []func() (struct{}, bool)
	for i := range 3 {
		next, stop := iter.Pull(func(yield func(struct{}) bool) {
			for j := range 3 {
				c := &client{world: w, yield: yield, letter: byte('A' + 3*i + j), order: [][]uint16{{0, 1}, {1, 0}}[i%2]}
				c.write()
			}
		})
		defer stop()
		running = append(running, next)
	}
	for len(running) > 0 {
		i := w.IntN(len(running))
		for range 1 + w.IntN(8) {
			if _, goesOn := running[i](); !goesOn {
				running = slices.Delete(running, i, i+1)
				break
			}
		}
	}
}

func (w *world) problem() string {
	areBothUp := w.isStale == [2]bool{}
	if areBothUp && !maps.EqualFunc(w.disks[0], w.disks[1], func(a, b *[]byte) bool { return slices.Equal(*a, *b) }) {
		return "both servers are up, and have different files"
	}
	if !areBothUp && w.faultOdds == 0 {
		return "nothing has failed, but a server is stale"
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

func (w *world) fails() bool    { return w.faultOdds > 0 && w.IntN(w.faultOdds) == 0 }
func (w *world) timesOut() bool { return w.faultOdds > 0 && w.IntN(6) == 0 }

func (c *client) write() {
	name := func() string { return strconv.Itoa(c.IntN(2)) }
	c.Write = Write{IsMirrored: true, LagLimit: 20 * time.Millisecond}
	c.Command = wire.Command{Verb: []string{"STOR", "STOR", "APPE", "DELE"}[c.IntN(4)], Argument: name()}
	switch {
	case c.IntN(4) == 0:
		c.Command.Verb = "RNTO"
		c.Prefix = wire.Command{Verb: "RNFR", Argument: name()}
	case c.Command.Verb == "STOR" && c.IntN(3) == 0:
		c.Prefix = wire.Command{Verb: "REST", Argument: "1"}
	}
	c.User = name()
	if c.Run(c.do).IsPositive() {
		c.confirmed = append(c.confirmed, c.executed)
	}
	c.unlock(Lock)
	c.unlock(Order)
}

func (c *client) do(step Step) (outcome Outcome) {
	c.yield(struct{}{})
	switch step.Action {
	case Lock, Order:
		outcome.HasFailed = !c.lock(step)
	case Stamp:
		outcome.Stamp = c.stamps[step.Text]
	case Touch:
		c.stamps[step.Text]++
	case Keep:
		outcome.HasFailed = !c.keep(step.Servers)
	case Prepare:
		c.isLost = [2]bool{}
		up := slices.DeleteFunc(slices.Clone(c.order), func(server uint16) bool { return c.isStale[server] })
		outcome.Responses = c.atEach(up, func(uint16) wire.Reply { return "200" })
	case Open:
		defer c.unlock(Order)
		if outcome.HasFailed = c.timesOut(); outcome.HasFailed {
			c.unlock(Order)
		}
		outcome.Responses = c.atEach(step.Servers, c.openFile)
	case Transfer:
		outcome.Responses = c.transfer(step.Servers)
	case Ask, Size, Digest:
		if step.Action == Ask && c.timesOut() {
			c.unlock(Order)
		}
		outcome.Responses = c.atEach(step.Servers, func(server uint16) wire.Reply { return c.ask(server, step) })
	default:
	}
	return outcome
}

func (c *client) lock(step Step) bool {
	excludes := func(a, b Step) bool {
		return slices.ContainsFunc(a.Exclusive, func(name string) bool {
			return slices.Contains(b.Exclusive, name) || slices.Contains(b.Shared, name)
		})
	}
	for slices.ContainsFunc(c.locks, func(h held) bool { return excludes(h.Step, step) || excludes(step, h.Step) }) {
		if step.Timeout > 0 && c.timesOut() {
			return false
		}
		c.yield(struct{}{})
	}
	c.locks = append(c.locks, held{step, c})
	return true
}

func (c *client) unlock(action Action) {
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
	disk, name := c.disks[server], c.Command.Argument
	if c.Command.Verb == "RNTO" {
		name = c.Prefix.Argument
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
	delete(disk, name)
	if c.Command.Verb == "RNTO" {
		disk[c.Command.Argument] = file
	}
	c.executed = append(c.executed, server)
	return "250"
}

func (c *client) openFile(server uint16) wire.Reply {
	disk, name := c.disks[server], c.Command.Argument
	if disk[name] == nil {
		disk[name] = new([]byte)
	}
	c.open[server] = disk[name]
	if c.Command.Verb == "STOR" && c.Prefix.Verb == "" {
		*disk[name] = nil
	}
	return "150"
}

// transfer stores some bytes. The client may break off, and each server may stop early, as with a full disk.
func (c *client) transfer(servers []uint16) Responses {
	start, _ := strconv.Atoi(c.Prefix.Argument)
	var hasStopped [2]bool
	for offset := range c.IntN(4) {
		c.atEach(servers, func(server uint16) wire.Reply {
			if hasStopped[server] = hasStopped[server] || c.fails(); !hasStopped[server] {
				c.store(c.open[server], start+offset)
			}
			return "200"
		})
	}
	isBrokenOff := c.IntN(4) == 0
	return c.atEach(servers, func(server uint16) wire.Reply {
		if isBrokenOff || hasStopped[server] {
			return Aborted
		}
		c.executed = append(c.executed, server)
		return "226"
	})
}

func (c *client) store(file *[]byte, offset int) {
	if c.Command.Verb == "APPE" {
		offset = len(*file)
	}
	*file = append(*file, make([]byte, max(0, offset+1-len(*file)))...)
	(*file)[offset] = c.letter
}
