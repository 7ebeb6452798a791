package failover

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// lineFileSize is the size of a file on a line, in bytes. The fastest line needs more than fileTime for it. On the slowest one,
// the kernel of a killed server goes on sending for longer than lag.limit.
const lineFileSize = 2 << 20

// lines are the paths of the clients.
var lines = []lab.Path{
	{Mbits: 2},
	{Mbits: 4, Loss: 2},
	{Mbits: 4, Delay: 40 * time.Millisecond},
	{Mbits: 2, Loss: 1, Delay: 20 * time.Millisecond},
}

// lineTrial describes downloads from a service with `protocol: http`. Each client has a line of its own.
type lineTrial struct {
	trial
	legs       int
	serverLoss float64 // percentage of the frames that the cable of each server drops
	atOnce     int     // downloads of a round with STTCP_FULL=all
}

var lineTrials = []lineTrial{
	{name: "one leg, equal files", short: 12, full: 200, legs: 1, atOnce: 40},
	{name: "two legs, equal files", short: 6, full: 200, legs: 2, atOnce: 40},
	{name: "one leg, different files", differ: true, short: 6, full: 200, legs: 1, atOnce: 40},
	{name: "two legs, different files", differ: true, full: 200, legs: 2, atOnce: 40},
	// A capture has room for the frames of only a few downloads.
	{name: "one leg, lossy servers", full: 50, legs: 1, serverLoss: 2, atOnce: 10},
	{name: "two legs, lossy servers", full: 50, legs: 2, serverLoss: 2, atOnce: 10},
}

// TestDownloadsOnBadLines kills or cuts off the primary of downloads on slow, lossy and delayed lines, with and without TLS. A
// client must get exactly one server's file, or an error. If the files are equal, it must get the file, unless a capture
// shows that the gateway has missed bytes of the lost server.
func TestDownloadsOnBadLines(t *testing.T) {
	labtest.NeedRoot(t)
	t.Parallel()
	random := labtest.Rand(t)
	for _, trial := range lineTrials {
		want, atOnce := trial.count(), 2*len(lines)
		if labtest.Exhaustive() {
			atOnce = trial.atOnce
		}
		seed := random.Uint64()
		if want == 0 {
			continue
		}
		t.Run(trial.name, func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(seed, 0))
			var sum tally
			for round := 0; sum.all() < want; round++ {
				if round > 2*want/atOnce+2 {
					t.Fatalf("too few downloads have met a failover: %+v", sum)
				}
				fault := world.PrimaryFaults[round%2] // killed or cut off
				t.Run(fault.Name, func(t *testing.T) {
					for _, d := range trial.run(t, trial.plan(random, atOnce), fault) {
						trial.check(t, d, &sum)
					}
				})
			}
			t.Logf("%d downloads have met a failover: %+v", sum.all(), sum)
		})
	}
}

// lineProtocols are the indexes of http and https in fileProtocols.
var lineProtocols = []int{0, 2}

// plan returns downloads with all pairs of line and protocol.
func (t lineTrial) plan(random *rand.Rand, count int) (list []*transfer) {
	for i := range count {
		d := t.newTransfer(random, i, lineFileSize)
		d.host = fmt.Sprint("c", i)
		d.protocol = lineProtocols[i/len(lines)%len(lineProtocols)]
		list = append(list, d)
	}
	return list
}

// newWorld returns a world with the files, the clients and the lines of some downloads.
func (t lineTrial) newWorld(test *testing.T, list []*transfer) (*world.World, rig.Site) {
	const firstAddress = 30
	opt := lab.Options{NoOffloads: true} // with offloads, one frame has many segments
	for _, d := range list {
		opt.Hosts = append(opt.Hosts, lab.Spec{Name: d.host, Number: firstAddress + d.number, Networks: []int{lab.Outside}})
	}
	w := world.New(test, opt)
	for _, d := range list {
		w.Must(w.Lab.Host(d.host).SetPath(lines[d.number%len(lines)]))
	}
	serveFiles(w, list, "sendfile on;")

	site := w.NewSite("site")
	keys := fmt.Sprintf("protocol: http\nlegs: %d", t.legs)
	if t.serverLoss > 0 {
		keys += "\nhealth: {fall: 5}" // otherwise lost checks make a server count as down
	}
	var config rig.Config
	for _, i := range lineProtocols {
		p := fileProtocols[i]
		s := rig.Service{Name: p.name, Ports: fmt.Sprint(p.port), Servers: world.PlainServers, Extra: keys}
		if p.termination != nil {
			s.Extra += "\n" + p.termination(site)
		}
		if t.legs == 1 { // so that all downloads meet the fault
			s.ServerKeys = map[string]string{"s2": "backup: true"}
		}
		config.Services = append(config.Services, s)
	}
	w.MustStart(config)
	return w, site
}

// run runs downloads in a new world. The fault happens to the primary when the last one has begun. A primary that is cut off
// returns only for the downloads that may need it: those whose files differ, and those with a gap.
func (t lineTrial) run(test *testing.T, list []*transfer, fault rig.Fault) []*transfer {
	w, site := t.newWorld(test, list)
	var wire *labtest.Captured
	if t.serverLoss > 0 {
		wire = labtest.Capture(test, w.Gateway.Host)
		lossy := lab.Path{Loss: t.serverLoss}
		w.Must(errors.Join(w.Lab.Host("s1").SetPath(lossy), w.Lab.Host("s2").SetPath(lossy)))
	}
	downloads := make([]sync.WaitGroup, len(list))
	waitFor := func(matches func(*transfer) bool) {
		for i, d := range list {
			if matches(d) {
				downloads[i].Wait()
			}
		}
	}
	all := func(*transfer) bool { return true }
	defer waitFor(all)
	for i, d := range list {
		downloads[i].Go(func() { d.download(w, site) })
	}
	time.Sleep(fileTime)
	primary := w.PrimaryHost()
	struck := time.Now()
	repair := w.Cause(fault, primary)
	if world.IsFatal(fault) {
		waitFor(all) // the kernel of a killed server still fills gaps
	}
	if wire != nil {
		markGaps(list, w.Segments(wire), primary.Addr4())
	}
	if !world.IsFatal(fault) && t.differ {
		w.WaitUnhealthy(primary.Name)
		time.Sleep(world.PrimaryAway)
	} else {
		waitFor(func(d *transfer) bool { return !d.hasGap })
	}
	if !world.IsFatal(fault) {
		repair()
	}
	waitFor(all)
	for _, d := range list {
		d.met = d.began.Before(struck) && d.ended.After(struck)
	}
	return list
}

// markGaps finds the downloads for which the gateway has got some bytes of a server, but not all earlier ones.
func markGaps(list []*transfer, segments []world.Segment, server netip.Addr) {
	numbers := map[netip.AddrPort]int{} // of the downloads, by the gateway's end of their legs
	arrived := map[netip.AddrPort][]world.Segment{}
	for _, s := range segments {
		var number int
		if _, err := fmt.Sscanf(string(s.Payload), "GET /%d ", &number); err == nil && s.Dst.Addr() == server {
			numbers[s.Src] = number
		}
		if s.Src.Addr() == server {
			arrived[s.Dst] = append(arrived[s.Dst], s)
		}
	}
	for leg, number := range numbers {
		if hasGap(arrived[leg]) {
			list[number].hasGap = true
		}
	}
}

// hasGap reports whether the gateway ends up with bytes behind a gap, after the segments of one direction. The first one is
// the SYN.
func hasGap(segments []world.Segment) bool {
	offset := func(s world.Segment) uint32 { return s.Seq - (segments[0].Seq + 1) }
	var complete uint32
	for _, s := range slices.SortedFunc(slices.Values(segments), func(a, b world.Segment) int { return cmp.Compare(offset(a), offset(b)) }) {
		if s.Length == 0 {
			continue
		}
		if offset(s) > complete {
			return true
		}
		complete = max(complete, offset(s)+uint32(s.Length))
	}
	return false
}
