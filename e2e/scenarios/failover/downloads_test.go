package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

const (
	fileSize = 512 << 10 // bytes
	// fileTime is about how long a server takes to send a file.
	fileTime = 2 * time.Second
	busiest  = 80 // downloads at a time, of all protocols
)

// trial describes downloads that meet a failover.
type trial struct {
	name        string
	differ      bool    // the servers have different files
	loss        float64 // percentage of the frames that the cables of the client and of each server drop
	short, full int     // downloads of each protocol that meet a failover
}

var trials = []trial{
	{name: "different files", differ: true, short: 15, full: 200},
	{name: "equal files", short: 15, full: 200},
	{name: "lossy", loss: 2, short: 5, full: 50},
}

// count returns the number of downloads for the form in which the test runs.
func (t trial) count() int { return labtest.Size(t.short, max(t.short, t.full/8), t.full) }

// mustBeExact reports whether the backup must complete each download.
func (t trial) mustBeExact() bool { return !t.differ && t.loss == 0 }

// fileProtocols get a file.
var fileProtocols = []struct {
	name        string
	port        uint16
	get         func(*rig.Conn, *transfer) ([]byte, error)
	serverPort  int
	termination func(rig.Site) string // returns the key tls; nil: the client does not encrypt
}{
	{"http", 80, getWithLength, 80, nil},
	{"raw", 9000, getUntilFIN, 9000, nil},
	{"https", 443, getWithLength, 80, rig.Site.Termination},
	{"raw-tls", 9443, getUntilFIN, 9000, rig.Site.Termination},
	{"https-to-servers", 444, getWithLength, 443, func(s rig.Site) string { return s.TerminationTo(s) }},
}

// TestDownloads makes the primary fail during many downloads, each at another point. A client must get exactly one
// server's file, or an error. If the files are equal and the network drops nothing, it must get the file.
func TestDownloads(t *testing.T) {
	labtest.NeedRoot(t)
	t.Parallel()
	random := labtest.Rand(t)
	for _, trial := range trials {
		want, atOnce, seed := trial.count(), 7, random.Uint64()
		if labtest.Exhaustive() {
			atOnce = min(busiest/len(fileProtocols), trial.full/len(world.PrimaryFaults)+3)
		}
		t.Run(trial.name, func(t *testing.T) {
			t.Parallel()
			random, sums := rand.New(rand.NewPCG(seed, 0)), make([]tally, len(fileProtocols))
			for round := 0; slices.ContainsFunc(sums, func(s tally) bool { return s.all() < want }); round++ {
				if round > 3*want/atOnce+3 {
					t.Fatalf("too few downloads have met a failover: %+v", sums)
				}
				fault := world.PrimaryFaults[round%len(world.PrimaryFaults)]
				t.Run(fault.Name, func(t *testing.T) {
					for _, d := range trial.run(t, trial.plan(random, atOnce), fault) {
						trial.check(t, d, &sums[d.protocol])
					}
				})
			}
			for i, p := range fileProtocols {
				t.Logf("%s: %d downloads have met a failover: %+v", p.name, sums[i].all(), sums[i])
			}
		})
	}
}

// transfer is one download.
type transfer struct {
	number   int
	protocol int    // index in fileProtocols
	host     string // of its client
	late     time.Duration
	original content.Content // the file of s1
	// changed are the offsets at which the file of s2 differs: a random one, and the last one. The last byte shows
	// which server has sent the end; without it, any mixture would be equal to one of the files.
	changed []int64

	got          []byte
	err          error
	began, ended time.Time
	met          bool // the fault has happened during the download
	hasGap       bool // a capture shows that the gateway has missed bytes of the lost server
}

// plan returns count downloads of each protocol. They begin at random times within fileTime.
func (t trial) plan(random *rand.Rand, count int) (list []*transfer) {
	for i := range count * len(fileProtocols) {
		d := t.newTransfer(random, i, fileSize)
		d.protocol = i % len(fileProtocols)
		list = append(list, d)
	}
	return list
}

// newTransfer returns a download with a random file and start.
func (t trial) newTransfer(random *rand.Rand, number int, size int64) *transfer {
	d := &transfer{number: number, host: world.ClientHost, late: time.Duration(random.Int64N(int64(fileTime))),
		original: content.Content{Seed: random.Uint64(), Size: size}}
	if t.differ {
		d.changed = []int64{random.Int64N(size - 1), size - 1}
	}
	return d
}

// file returns the file of a server.
func (d *transfer) file(server string) []byte {
	var changed []int64
	if server == "s2" {
		changed = d.changed
	}
	data, _ := io.ReadAll(content.Invert(d.original.Reader(), changed)) // the reader returns no errors
	return data
}

// run runs downloads in a new world. The fault happens to the primary when the last one has begun.
func (t trial) run(test *testing.T, list []*transfer, fault rig.Fault) []*transfer {
	w := world.New(test, lab.Options{NoOffloads: t.loss > 0}) // with offloads, one frame has many segments
	site := w.NewSite("site")
	serveFiles(w, list, slowly+site.Nginx())
	w.Serve(world.TestServer(9000))
	keys := ""
	if t.loss > 0 { // otherwise two lost SYNs make a server count as down, and the downloads have no backup at the fault
		keys = "health: {fall: 5}"
	}
	var config rig.Config
	for _, p := range fileProtocols {
		s := rig.Service{Name: p.name, Ports: fmt.Sprint(p.port), Extra: keys,
			Servers: []string{fmt.Sprint("s1:", p.serverPort), fmt.Sprint("s2:", p.serverPort)}}
		if p.termination != nil {
			s.Extra += "\n" + p.termination(site)
		}
		config.Services = append(config.Services, s)
	}
	w.MustStart(config)
	if t.loss > 0 {
		for _, host := range []string{world.ClientHost, "s1", "s2"} {
			w.Must(w.Lab.Host(host).SetPath(lab.Path{Loss: t.loss}))
		}
	}
	var downloads sync.WaitGroup
	defer downloads.Wait()
	for _, d := range list {
		downloads.Go(func() { d.download(w, site) })
	}
	time.Sleep(fileTime)
	primary, struck := w.PrimaryHost(), time.Now()
	repair := w.Cause(fault, primary)
	if !world.IsFatal(fault) && !t.mustBeExact() { // a client waits for a primary that the backup cannot replace
		time.Sleep(world.PrimaryAway)
		repair()
	}
	downloads.Wait()
	for _, d := range list {
		d.met = d.began.Before(struck) && d.ended.After(struck)
	}
	return list
}

// slowly are the directives with which nginx needs fileTime for fileSize.
var slowly = fmt.Sprintf("limit_rate %d; output_buffers 1 8k;", int(fileSize/fileTime.Seconds()))

// serveFiles starts nginx with the files of the downloads and with further directives, on both servers.
func serveFiles(w *world.World, list []*transfer, directives string) {
	w.Helper()
	modified := time.Now() // the same on both servers, because nginx sends it
	for _, name := range []string{"s1", "s2"} {
		h := w.Lab.Host(name)
		w.Must(os.Mkdir(h.File("site"), 0o755))
		for _, d := range list {
			path := fmt.Sprintf("%s/%d", h.File("site"), d.number)
			w.Must(errors.Join(os.WriteFile(path, d.file(name), 0o644), os.Chtimes(path, modified, modified)))
		}
		_, err := rig.StartNginx(w.Ctx, h, h.File("site"), directives)
		w.Must(err)
	}
}

// download gets the file on a new connection, and records the result.
func (d *transfer) download(w *world.World, site rig.Site) {
	time.Sleep(d.late)
	defer func() { d.ended = time.Now() }()
	ctx, cancel := context.WithTimeout(w.Ctx, world.Patience/3)
	defer cancel()
	protocol := fileProtocols[d.protocol]
	c, err := rig.Dial(ctx, w.Lab.Host(d.host), netip.AddrPortFrom(lab.VIP4, protocol.port))
	if d.began, d.err = time.Now(), err; err != nil {
		return
	}
	defer func() { _ = c.Close() }()
	if d.err = c.SetDeadline(time.Now().Add(world.Patience / 3)); d.err == nil && protocol.termination != nil {
		d.err = c.Encrypt(site)
	}
	if d.err == nil {
		d.got, d.err = protocol.get(c, d)
	}
}

// getWithLength gets a file from nginx. Content-Length shows the client if the file is incomplete.
func getWithLength(c *rig.Conn, d *transfer) ([]byte, error) {
	r, err := c.Get(fmt.Sprintf("/%d", d.number))
	if err != nil {
		return nil, err
	}
	if r.StatusCode != http.StatusOK || r.ContentLength != d.original.Size {
		return nil, fmt.Errorf("%w response: %s, %d bytes", content.ErrWrong, r.Status, r.ContentLength)
	}
	return io.ReadAll(r.Body)
}

// getUntilFIN gets a file from the test server. As in FTP, only a reset shows the client that it is incomplete.
func getUntilFIN(c *rig.Conn, d *transfer) ([]byte, error) {
	request := ""
	for _, offset := range d.changed {
		request += fmt.Sprintf("@s2 invert %d\n", offset)
	}
	if err := c.Send("%ssend %d %v %d\nend fin", request, d.original.Size, fileTime, d.original.Seed); err != nil {
		return nil, err
	}
	return io.ReadAll(c.Reader)
}

// tally counts the results of downloads.
type tally struct{ exact, errors, hangs, wrong, gaps int }

func (t tally) all() int { return t.exact + t.errors + t.hangs + t.wrong + t.gaps }

// check checks the result of a download, and counts it if it has met the fault.
func (t trial) check(test *testing.T, d *transfer, sum *tally) {
	if !d.met {
		sum = new(tally)
	}
	first, second := d.file("s1"), d.file("s2")
	isPrefix := bytes.HasPrefix(first, d.got) || bytes.HasPrefix(second, d.got)
	isShort := d.err == nil && len(d.got) < len(first)
	result := fmt.Sprintf("%s download %d: %d of %d bytes, error: %v", fileProtocols[d.protocol].name, d.number, len(d.got), len(first), d.err)
	switch {
	case !isPrefix || isShort || errors.Is(d.err, content.ErrWrong):
		sum.wrong++
		test.Errorf("WRONG: %s; equal to s1's file up to %d, to s2's up to %d", result, world.CommonPrefix(d.got, first), world.CommonPrefix(d.got, second))
	case d.hasGap:
		sum.gaps++
		test.Logf("the gateway has missed bytes: %s", result)
	case errors.Is(d.err, os.ErrDeadlineExceeded):
		sum.hangs++
		test.Errorf("hang: %s", result)
	case d.err != nil && t.mustBeExact():
		sum.errors++
		test.Error(result)
	case d.err != nil:
		sum.errors++
		test.Log(result)
	default:
		sum.exact++
	}
}
