package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
)

// kind is a kind of client for the random kills. Each client runs for at least streamTime.
type kind struct {
	name    string
	clients int // simultaneous clients
	talk    func(number uint64) func(*rig.Conn, *progress) error
	extra   string // further keys of the service
}

// kinds contains all kinds. Each has its own service and servers. countedRequests needs a kind with
// one client, because a server counts the requests of all its clients.
var kinds = []kind{
	{"download", 4, pacedDownload, "stateful: false\nrejoin: auto"},
	{"upload", 4, pacedUpload, "stateful: false\nrejoin: auto"},
	{"requests", 1, countedRequests, "stateful: false\nrejoin: auto"},
	{"ledger", 1, countedRequests, stateful},
}

const stateful = "stateful: true"

// TestRandomKills repeatedly kills a server of each kind at a random time. Each client must get correct data.
func TestRandomKills(t *testing.T) {
	t.Parallel()
	kills := 2 * len(kinds)
	if labtest.Full() {
		kills = 200
	}
	k := newKiller(t, labtest.Rand(t))
	done, streams := 0, 0
	for round := 1; done < kills; round++ {
		killed, hit := k.round(round)
		done, streams = done+killed, streams+hit
		if round > 2*kills {
			t.Fatalf("only %d of %d kills were within a stream", done, kills)
		}
	}
	t.Logf("%d kills within %d streams; the longest stall %v", done, streams, k.stall.Round(time.Millisecond))
	k.checkLeft()
	k.stop()
}

// killer is the environment of the random kills.
type killer struct {
	*world
	rand    *rand.Rand
	running map[string]*lab.Process // the key is "kind/host"
	stall   time.Duration
	streams uint64 // number of clients so far
}

// newKiller starts the servers and the gateway.
func newKiller(t *testing.T, r *rand.Rand) *killer {
	k := &killer{world: newWorld(t, lab.Options{}), rand: r, running: map[string]*lab.Process{}}
	var services []rig.Service
	for i, kind := range kinds {
		services = append(services, rig.Service{Name: kind.name, Ports: fmt.Sprint(kindPort(i)), Extra: kind.extra})
		k.restartServers(i)
	}
	k.start(rig.Config{Services: services})
	return k
}

func kindPort(i int) int { return 9000 + i }

// revive restarts the failed server of a kind, and waits until the gateway uses both.
func (k *killer) revive(i int) {
	k.Helper()
	if kinds[i].extra != stateful {
		k.restartServers(i)
		return
	}
	name := kinds[i].name
	k.operate("service", "freeze", name)
	k.restartServers(i)
	// The last server in sync counts as stale too until its new program has passed a check.
	k.Until("no server of "+name+" stale", func() error {
		servers, err := k.Gateway.Admin.Servers(k.Ctx)
		for _, s := range servers {
			if server := name + "/" + s.Name; s.Service == name && s.State == "stale" {
				notHealthy := k.healthy(server)
				if notHealthy == nil {
					k.operate("service", "freeze", name) // the return of the other server has ended the last freeze
					_, notHealthy = k.Gateway.Command(k.Ctx, "server", "ready", server, "--copied")
				}
				err = errors.Join(err, notHealthy)
			}
		}
		return err
	})
	k.operate("service", "thaw", name)
}

// restartServers starts the stopped servers of a kind. Servers that count requests restart on both
// hosts, so that both begin at zero.
func (k *killer) restartServers(i int) {
	k.Helper()
	for _, host := range []string{"s1", "s2"} {
		name := kinds[i].name + "/" + host
		if s := k.running[name]; s != nil {
			if s.Running() && kinds[i].clients > 1 {
				continue
			}
			k.Must(s.Kill())
		}
		s, err := rig.StartTestServer(k.Ctx, k.Lab.Host(host), kindPort(i))
		k.Must(err)
		k.running[name] = s
	}
}

// stream is a client of a round.
type stream struct {
	*talk
	kind   int
	number uint64
}

// round runs clients of all kinds, and kills one server of each kind at a random time. It returns the number
// of kills that happened during a transfer, and the number of clients that were then connected.
func (k *killer) round(number int) (kills, hits int) {
	k.Helper()
	list := k.begin()
	start := time.Now()
	for _, kill := range k.plan(list) {
		time.Sleep(time.Until(start.Add(kill.at))) // the random time of the kill
		k.Must(k.running[kill.name].Kill())
		if n := going(list, kill.kind); n > 0 {
			kills, hits = kills+1, hits+n
		}
	}
	for _, s := range list {
		if err := s.end(k.Ctx); err != nil {
			k.Fatalf("round %d: %s %d: %v; the gateway: %s", number, kinds[s.kind].name, s.number, err, k.Gateway.Log())
		}
		k.stall = max(k.stall, s.talk.stall(start))
	}
	for i := range kinds {
		k.revive(i)
	}
	k.checkNoErrors("data may be lost") // an expected error, because both servers are restarted
	k.waitStates(strings.TrimSuffix(strings.Repeat("s1 up, s2 up, ", len(kinds)), ", "))
	return kills, hits
}

// begin starts the clients of a round and waits for the first byte of each.
func (k *killer) begin() (list []stream) {
	k.Helper()
	for i, kind := range kinds {
		for range kind.clients {
			k.streams++
			c := k.dial(lab.VIP4, kindPort(i))
			list = append(list, stream{begin(c, kind.talk(k.streams)), i, k.streams})
		}
	}
	for _, s := range list {
		k.Must(s.reach(k.Ctx, 1))
	}
	return list
}

// kill is a planned kill.
type kill struct {
	at   time.Duration
	kind int
	name string
}

// plan chooses the times and the servers to kill: for each kind a server that is the primary of at least one
// client.
func (k *killer) plan(list []stream) (plan []kill) {
	k.Helper()
	for i, kind := range kinds {
		host := k.primary(kind.name)
		at := time.Duration(k.rand.Int64N(int64(streamTime * 3 / 5)))
		plan = append(plan, kill{at, i, kind.name + "/" + host})
	}
	slices.SortFunc(plan, func(a, b kill) int { return cmp.Compare(a.at, b.at) })
	return plan
}

// primary returns a server that is the primary of a client of the service.
func (k *killer) primary(service string) string {
	k.Helper()
	servers, err := k.Gateway.Admin.Servers(k.Ctx)
	k.Must(err)
	var hosts []string
	for _, s := range servers {
		if s.Service == service && s.Primaries > 0 {
			hosts = append(hosts, s.Name)
		}
	}
	if hosts == nil {
		k.Fatalf("service %s has no primary: %+v", service, servers)
	}
	return hosts[k.rand.IntN(len(hosts))]
}

// going returns how many clients of a kind still run.
func going(list []stream, kind int) (n int) {
	for _, s := range list {
		if s.kind == kind && s.going() {
			n++
		}
	}
	return n
}
