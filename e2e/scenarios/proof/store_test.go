package proof

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// serveUnevenly starts web servers with the same files, which cut their streams at different places. The files are named by
// their indexes. ofBackup has further directives for s2.
func serveUnevenly(w *world.World, ofBackup string, files ...io.Reader) {
	w.Helper()
	site := w.Lab.Host("s1").File("site")
	w.Must(os.Mkdir(site, 0o755))
	for i, file := range files {
		data, err := io.ReadAll(file)
		w.Must(err, os.WriteFile(fmt.Sprint(site, "/", i), data, 0o644))
	}
	for name, directives := range map[string]string{"s1": "output_buffers 1 65536;", "s2": "output_buffers 1 50001;" + ofBackup} {
		_, err := rig.StartNginx(w.Ctx, w.Lab.Host(name), site, "sendfile off;"+directives)
		w.Must(err)
	}
}

// milestone is something to do when a client has so many bytes of a file.
type milestone struct {
	at int64
	do func()
}

// download gets a file of serveUnevenly, and checks each byte.
func download(c *rig.Conn, index int, file content.Content, milestones ...milestone) error {
	response, err := c.Get(fmt.Sprint("/", index))
	if err != nil {
		return err
	}
	check := file.Checker()
	for _, next := range append(milestones, milestone{file.Size, func() {}}) {
		if _, err := io.CopyN(check, response.Body, next.at-check.Bytes); err != nil {
			return fmt.Errorf("after %d bytes: %w", check.Bytes, err)
		}
		next.do()
	}
	return nil
}

func waitStoreEmpty(w *world.World) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "an empty store", func(st admin.Status) error {
		if st.Plane.StoreUsed != 0 || st.Plane.StoreSize == 0 {
			return fmt.Errorf("%d of %d bytes are in use", st.Plane.StoreUsed, st.Plane.StoreSize)
		}
		return nil
	}))
}

// TestGateNeedsNoDaemon lets a stateful download pass the gate while the daemon is dead.
func TestGateNeedsNoDaemon(t *testing.T) {
	t.Parallel()
	for _, way := range []struct{ ipv6, noOffloads bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		t.Run(fmt.Sprintf("%+v", way), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{NoOffloads: way.noOffloads})
			file := content.Content{Seed: 1, Size: 32 << 20}
			serveUnevenly(w, "", file.Reader())
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", IPv6: way.ipv6, Extra: "stateful: true"}}})
			c := w.Dial(world.VIP(way.ipv6), 80)
			w.Must(download(c, 0, file, milestone{1 << 20, func() { w.Must(w.Gateway.Crash()) }}))
			w.RestartGateway("s1 up, s2 up")
			w.WaitLegs(c, "s1", "s2")
			waitStoreEmpty(w)
		})
	}
}

// TestOvertakingSegmentIsCut lets each server in turn send more than the other one. The client must get exactly the common part,
// with a valid checksum, although no daemon runs.
func TestOvertakingSegmentIsCut(t *testing.T) {
	t.Parallel()
	for _, way := range []struct{ ipv6, noOffloads, splitsLate bool }{
		{}, {ipv6: true}, {noOffloads: true}, {ipv6: true, noOffloads: true}, {splitsLate: true},
	} {
		t.Run(fmt.Sprintf("%+v", way), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{NoOffloads: way.noOffloads})
			w.Serve(world.TestServer(9000))
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", IPv6: way.ipv6, Extra: "lag: {hold: 1m, limit: 1m}"}}})
			c := w.Dial(world.VIP(way.ipv6), 9000)
			w.Echoes(w.Dial(world.VIP(way.ipv6), 9000)) // the gateway knows its neighbours
			w.Must(w.Gateway.Crash())
			if way.splitsLate { // as on a kernel that ignores the splitter's limits
				w.Must(w.Gateway.Host.IP("link set sttcp-split gso_max_segs 1000 gso_max_size 65536"))
			}
			cuts := func() int { return packetsSent(w, "sttcp-split") }
			before := cuts()
			const common = 5001
			w.Must(c.Send("@s2 send %d 0s 1\n@s2 silent\nwait 100ms\nsend 9000 0s 1", common))
			w.Must(world.ReadChecked(c.Reader, new(rig.Progress), content.Content{Seed: 1, Size: common}))
			if c.Reader.Buffered() > 0 || cuts() == before {
				t.Errorf("the client has %d bytes too many, and %d segments were cut", c.Reader.Buffered(), cuts()-before)
			}
			counters, err := w.Lab.Host(world.ClientHost).Run(w.Ctx, "nstat", "-asz", "TcpInCsumErrors")
			w.Must(err)
			w.WantOutput(strings.Join(strings.Fields(counters), " "), "TcpInCsumErrors 0 ")
		})
	}
}

// TestPrimaryFailsAtFullSpeed kills the primary or cuts it off in the middle of downloads, also with losses on the servers' cables.
func TestPrimaryFailsAtFullSpeed(t *testing.T) {
	t.Parallel()
	const atOnce, size = 5, 48 << 20
	rounds, random := labtest.Size(4, 8, 40), labtest.Rand(t)
	var failures atomic.Int32
	t.Cleanup(func() {
		t.Logf("%d of %d downloads have failed", failures.Load(), rounds*atOnce)
		if int(failures.Load()) > rounds*atOnce/100 {
			t.Error("that is more than one in a hundred")
		}
	})
	logf := t.Logf // the summary has only the output of the test that fails
	for round := range rounds {
		fault, loss := []rig.Fault{rig.Killed, rig.CutOff}[round%2], float64(round/2%2)
		random := rand.New(rand.NewPCG(random.Uint64(), 0))
		t.Run(fmt.Sprintf("%s with a loss of %v%%", fault.Name, loss), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			file := content.Content{Seed: random.Uint64(), Size: size}
			serveUnevenly(w, "", file.Reader())
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: "health: {fall: 5}\nlag: {hold: 2s}"}}})
			var clients []*rig.Conn
			for range atOnce {
				clients = append(clients, w.Dial(lab.VIP4, 80))
			}
			primary := w.PrimaryHost()
			if loss > 0 {
				w.Must(w.Lab.Host("s1").SetPath(lab.Path{Loss: loss}), w.Lab.Host("s2").SetPath(lab.Path{Loss: loss}))
			}
			var underWay, all sync.WaitGroup
			underWay.Add(atOnce)
			struck := make(chan struct{})
			for _, c := range clients {
				at, arrive := random.Int64N(size/8), sync.OnceFunc(underWay.Done)
				all.Go(func() {
					defer arrive()
					err := download(c, 0, file, milestone{at, arrive}, milestone{size / 2, func() { <-struck }}) // none may end before the fault
					if errors.Is(err, content.ErrWrong) {
						t.Error(err)
					} else if err != nil {
						logf("%s: %v", t.Name(), err)
						failures.Add(1)
					}
				})
			}
			underWay.Wait()
			w.Cause(fault, primary)
			close(struck)
			all.Wait()
			waitStoreEmpty(w)
		})
	}
}

// TestFullStore lets the primary lead in more downloads than the store has full windows for.
func TestFullStore(t *testing.T) {
	t.Parallel()
	const downloads = 100
	w := world.New(t, lab.Options{})
	large, small := content.Content{Seed: 1, Size: 8 << 20}, content.Content{Seed: 2, Size: 1000}
	serveUnevenly(w, "location = /0 { limit_rate 200k; }", large.Reader(), small.Reader())
	w.MustStart(rig.Config{NodeKeys: "max_connections: 1000", Services: []rig.Service{{Name: "web", Ports: "80", Extra: "stateful: true"}}})
	var all sync.WaitGroup
	var clients []*rig.Conn
	for range downloads {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 80))
		w.Must(err)
		clients = append(clients, c)
		all.Go(func() {
			if err := download(c, 0, large); errors.Is(err, content.ErrWrong) {
				t.Error(err)
			}
		})
	}
	w.Must(w.Gateway.Until(w.Ctx, "a crowded store", func(st admin.Status) error {
		if 3*st.Plane.StoreUsed < st.Plane.StoreSize { // one origin never gets half
			return fmt.Errorf("%d of %d bytes are in use", st.Plane.StoreUsed, st.Plane.StoreSize)
		}
		return nil
	}))
	c := w.Dial(lab.VIP4, 80)
	for began := time.Now(); time.Since(began) < 4*time.Second; { // longer than lag.limit
		w.Must(download(c, 1, small))
	}
	w.Must(w.HasLegs(clients[0], "s1", "s2"))
	w.WaitStates("s1 up, s2 up")
	for _, c := range clients {
		w.Must(c.Close())
	}
	all.Wait()
	waitStoreEmpty(w)
}

// TestOneLegNeedsNoStore checks that the store comes with the first service that has two legs.
func TestOneLegNeedsNoStore(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(9000))
	config := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: "legs: 1"}}}
	w.MustStart(config)
	prev := w.Dial(lab.VIP4, 9000)
	w.Echoes(prev)
	w.Must(w.Gateway.Until(w.Ctx, "no store", func(st admin.Status) error {
		if st.Plane.StoreSize != 0 {
			return fmt.Errorf("the store has %d bytes", st.Plane.StoreSize)
		}
		return nil
	}))
	config.Services[0].Extra = "legs: 2"
	w.Reload(config)
	w.Echoes(prev)
	w.Echoes(w.Dial(lab.VIP4, 9000))
	waitStoreEmpty(w)
}

// TestMasksThroughoutDownload has masked text on each line of a long stateful response, so that some lies across the end of a
// segment, far beyond the bytes that the daemon gets as copies. The servers' cables lose some segments.
func TestMasksThroughoutDownload(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{NoOffloads: true})
	text := map[string]string{}
	for _, name := range []string{"s1", "s2"} {
		text[name] = strings.Repeat("<"+strings.Repeat("-", 2000)+name+">\n"+strings.Repeat("=", 3000), 100)
		site := w.Lab.Host(name).File("site")
		modified := time.Unix(1e9, 0)
		w.Must(os.Mkdir(site, 0o755), os.WriteFile(site+"/0", []byte(text[name]), 0o644), os.Chtimes(site+"/0", modified, modified))
		_, err := rig.StartNginx(w.Ctx, w.Lab.Host(name), site, "")
		w.Must(err)
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: "stateful: true\ncompare: {mask: ['<-+s[12]>']}\nhealth: {fall: 5}\nlag: {limit: 30s}"}}})
	c := w.Dial(lab.VIP4, 80)
	w.Must(w.Lab.Host("s1").SetPath(lab.Path{Loss: 1}), w.Lab.Host("s2").SetPath(lab.Path{Loss: 1}))
	response, err := c.Get("/0")
	w.Must(err)
	got, err := io.ReadAll(response.Body)
	w.Must(err)
	if string(got) != text[w.PrimaryHost().Name] {
		t.Error("the client has not got the primary's file")
	}
	w.WaitStates("s1 up, s2 up")
}
