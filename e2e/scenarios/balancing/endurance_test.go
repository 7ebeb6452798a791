package balancing

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/support/wait"
)

// TestEndurance runs steady traffic while both servers' host names move every few seconds, with a reload every 5 s and without
// any. No request may fail, and what the gateway uses of its host must stay level. STTCP_DURATION sets the time.
func TestEndurance(t *testing.T) {
	if !labtest.Full() {
		t.Skip("it takes minutes; set STTCP_FULL=1")
	}
	t.Parallel()
	for name, reloads := range map[string]bool{"reloads": true, "one daemon": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			endure(t, labtest.Duration(t, labtest.Size(0, 100*time.Second, 5*time.Minute)), reloads)
		})
	}
}

func endure(t *testing.T, duration time.Duration, reloads bool) {
	w := world.New(t, lab.Options{})
	w.T = labtest.Limit(t, duration+2*world.Patience)
	for _, host := range []string{"s1", "s2"} {
		_, err := rig.StartNginx(w.Ctx, w.Lab.Host(host), w.Lab.Dir, "location / { return 200 hello; }")
		w.Must(err)
	}
	w.Serve(world.TestServer(7))
	site, err := rig.NewSite(w.Lab, "www")
	w.Must(err)
	dns, program := startNameServer(w)
	moveName := spreadAddresses(w, dns)
	web, echo := []string{"s1:80", "s2:80"}, []string{"s1:7", "s2:7"}
	w.MustStart(rig.Config{Program: program, Extra: "log: {connections: abnormal}", Services: []rig.Service{
		{Name: "web", Ports: "80", Servers: web, Domain: "test.", Extra: "protocol: http"},
		{Name: "https", Ports: "443", Servers: web, Domain: "test.", Extra: "protocol: http\n" + site.Termination()},
		{Name: "limited", Ports: "81", Servers: web, Domain: "test.", Extra: "protocol: http\nmaxconn: 1"},
		{Name: "echo", Ports: "7", Servers: echo, Domain: "test."},
		{Name: "stateful", Ports: "8", Servers: echo, Extra: "stateful: true"},
	}})

	ctx, cancel := context.WithTimeout(w.Ctx, duration)
	defer cancel()
	var running sync.WaitGroup
	var served atomic.Int64
	for _, u := range []steadyUser{
		{port: 80, requests: 1}, {port: 80, requests: 300}, {port: 81, requests: 1}, {port: 81, requests: 2},
		{port: 443, requests: 1, site: &site}, {port: 443, requests: 100, site: &site},
		{port: 7, requests: 1}, {port: 7, requests: 1 << 30}, {port: 8, requests: 1}, {port: 8, requests: 1 << 30},
	} {
		running.Go(func() { u.run(ctx, w, &served) })
	}
	running.Go(func() {
		for wait.Sleep(ctx, 1700*time.Millisecond) {
			moveName()
		}
	})
	var samples []usage
	objects := bpfObjects{}
	for ticks := time.Tick(5 * time.Second); ctx.Err() == nil; <-ticks {
		samples = append(samples, measureUsage(w, objects))
		if reloads {
			w.Operate("reload")
		}
	}
	running.Wait()

	moves := strings.Count(w.Gateway.Log(), "host name has another address")
	t.Logf("%d requests, %d rounds, %d moves", served.Load(), len(samples), moves)
	if moves < len(samples) {
		t.Errorf("the names have hardly moved")
	}
	w.CheckNoErrors()
	checkLevel(t, samples)
}

// spreadAddresses gives each server many addresses. It returns a function that moves the name of one server to its next address. An
// address returns so late that the names do not count as rotating.
func spreadAddresses(w *world.World, dns *nameServer) (moveName func()) {
	const each = 25
	hosts := []string{"s1", "s2"}
	addressOf := func(n int) netip.Addr { return lab.IPv4(w.Lab.Host("s1").Networks[0], 150+n%(each*len(hosts))) }
	for n := range each * len(hosts) {
		w.Must(w.Lab.Host(hosts[n%len(hosts)]).IP("address add %v/24 dev eth0", addressOf(n)))
	}
	n := 0
	moveName = func() {
		dns.set(hosts[n%len(hosts)]+".test.", addressOf(n))
		n++
	}
	for range hosts {
		moveName()
	}
	return moveName
}

// steadyUser opens one connection after the other, and makes some requests on each. Ports below 80 have the test server.
type steadyUser struct {
	port     uint16
	requests int
	site     *rig.Site // nil: plaintext
}

func (u steadyUser) run(ctx context.Context, w *world.World, served *atomic.Int64) {
	for failures := 0; ctx.Err() == nil && failures < 5; {
		if err := u.visit(ctx, w, served); err != nil {
			w.Errorf("%s: port %d: %v", time.Now().Format(time.StampMilli), u.port, err)
			failures++
		}
	}
}

func (u steadyUser) visit(ctx context.Context, w *world.World, served *atomic.Int64) error {
	c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, u.port))
	if err != nil {
		return err
	}
	defer c.Close()
	if u.site != nil {
		err = errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Encrypt(*u.site))
	}
	for n := 0; err == nil && n < u.requests && wait.Sleep(ctx, 50*time.Millisecond); n++ {
		err = errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), u.ask(c))
		served.Add(1)
	}
	return err
}

func (u steadyUser) ask(c *rig.Conn) error {
	if u.port < 80 {
		return c.Ask("say hello", "hello")
	}
	response, err := c.Get("/")
	if err != nil {
		return err
	}
	body, err := io.ReadAll(response.Body)
	if err == nil && string(body) != "hello" {
		err = fmt.Errorf("the response is %q", body)
	}
	return err
}

// usage is how much of each resource the processes of the gateway's host have.
type usage map[string]int

// bpfObjects contains each program and map that such a process has ever had open, as "prog 12" or "map 34".
type bpfObjects map[string]bool

var (
	anonymousMemory = regexp.MustCompile(`RssAnon:\s*(\d+) kB`)
	bpfObjectID     = regexp.MustCompile(`(?m)^(prog|map)_id:\s*(\d+)`)
)

// measureUsage measures the gateway's host, and adds to objects. A process or a descriptor may end meanwhile.
func measureUsage(w *world.World, objects bpfObjects) usage {
	pids, err := w.Gateway.Host.Processes()
	w.Must(err)
	now := usage{"processes": len(pids)}
	for _, pid := range pids {
		state, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if found := anonymousMemory.FindSubmatch(state); found != nil {
			kilobytes, _ := strconv.Atoi(string(found[1]))
			now["KiB of memory"] += kilobytes
		}
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fdinfo/*", pid))
		now["descriptors"] += len(descriptors)
		for _, path := range descriptors {
			info, _ := os.ReadFile(path)
			for _, found := range bpfObjectID.FindAllStringSubmatch(string(info), -1) {
				objects[found[1]+" "+found[2]] = true
			}
		}
	}
	maps.DeleteFunc(objects, func(object string, _ bool) bool { return !existsInKernel(object) })
	now["eBPF objects"] = len(objects)
	return now
}

func existsInKernel(object string) bool {
	kind, number, _ := strings.Cut(object, " ")
	id, _ := strconv.Atoi(number)
	if kind == "map" {
		next, err := ebpf.MapGetNextID(ebpf.MapID(id - 1))
		return err == nil && int(next) == id
	}
	next, err := ebpf.ProgramGetNextID(ebpf.ProgramID(id - 1))
	return err == nil && int(next) == id
}

// checkLevel compares the medians of the second and the last fifth of the samples. A leak in each round would triple its share.
func checkLevel(t *testing.T, samples []usage) {
	fifth := len(samples) / 5
	for _, resource := range slices.Sorted(maps.Keys(samples[0])) {
		median := func(part []usage) int {
			var values []int
			for _, sample := range part {
				values = append(values, sample[resource])
			}
			slices.Sort(values)
			return values[len(values)/2]
		}
		early, late := median(samples[fifth:2*fifth]), median(samples[4*fifth:])
		t.Logf("%s: %d early, %d late", resource, early, late)
		if late > early+max(1, early/5) {
			t.Errorf("the gateway's %s have grown", resource)
		}
	}
}
