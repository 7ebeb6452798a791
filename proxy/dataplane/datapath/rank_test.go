package datapath

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// TestRankAgrees gives balance.h and package balance the same servers, loads and clients.
func TestRankAgrees(t *testing.T) {
	t.Parallel()
	f := newBalanceFixture(t)
	for method := range planeBalances {
		for _, seed := range labtest.Seeds(t, 8) {
			t.Run(fmt.Sprint(method, seed), func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 0))
				allBackups := seed%2 == 0
				candidates := f.setRandomServers(t, random, Service{Legs: 2, Balance: method, AllBackups: allBackups})
				request := balance.Request{Method: method, AllBackups: allBackups, Primary: random.IntN(len(candidates))}
				if err := f.plane.Services.SetActive(0, farmID(request.Primary)); err != nil {
					t.Fatal(err)
				}
				f.compareRanks(t, random, request, candidates)
			})
			labtest.WaitFor(t, func() bool { return f.established() == 0 })
			*f.plane.table.loads = planeLoadTable{} // both begin at the first turn
		}
	}
}

// setRandomServers gives a service servers with random keys and loads.
func (f *balanceFixture) setRandomServers(t *testing.T, random *rand.Rand, s Service) (candidates []balance.Candidate) {
	var servers []configs.Server
	for i := range 3 + random.IntN(6) {
		keys := configs.Server{
			Name: fmt.Sprint("s", i), Weight: []int{0, 1, 1, 1, 2, 3, 7, 256}[random.IntN(8)],
			Backup: random.IntN(2) == 0, MaxConn: []int{0, 0, 8, 20}[random.IntN(4)],
		}
		servers = append(servers, keys)
		candidates = append(candidates, balance.Candidate{Server: catalog.Server{Server: keys}, Index: i})
		f.plane.table.loads.Server[farmID(i)].Established = random.Uint32N(8)
	}
	f.set(t, s, servers...)
	return candidates
}

// compareRanks opens connections until one must wait. The servers' states change in between, so each rank comes to the top.
func (f *balanceFixture) compareRanks(t *testing.T, random *rand.Rand, request balance.Request, candidates []balance.Candidate) {
	states := []conn.ServerState{conn.ServerUp, conn.ServerUp, conn.ServerUp, conn.ServerDown, conn.ServerDrained}
	var turns balance.RoundRobin
	for range 40 {
		changed := &candidates[random.IntN(len(candidates))]
		changed.State = states[random.IntN(len(states))]
		f.setState(t, changed.Index, changed.State)
		for i := range candidates {
			candidates[i].Legs = f.plane.Servers.Legs(farmID(i))
		}
		client := random.IntN(1 << 16)
		request.Client = netip.AddrFrom4([4]byte{10, 75, byte(client >> 8), byte(client)})

		picked := balance.Pick(request, candidates, &turns)
		if len(picked) == 0 {
			f.waits(t, client, "no_server")
			return
		}
		if picked[0].IsFull() {
			f.waits(t, client, "server_full")
			return
		}
		wantSecond := -1
		if len(picked) > 1 {
			wantSecond = picked[1].Index
		}
		primaries, seconds := f.spread(t, []net.Conn{served(t, f.begin(t, client))})
		if primary, second := slices.Index(primaries, 1), slices.Index(seconds, 1); primary != picked[0].Index || second != wantSecond {
			t.Fatalf("%+v, %+v: the data plane chooses %d and %d, and package balance %d and %d",
				request, candidates, primary, second, picked[0].Index, wantSecond)
		}
	}
}
