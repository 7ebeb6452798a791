// Package balance implements load balancing in Go: it ranks the servers for a new leg (a connection from the gateway to one
// server). The data plane usually makes this choice, in proxy/dataplane/bpf/tc/balance.h. This package makes it for SSH, and
// for servers that join an open connection.
//
// Both implementations use exactly the same arithmetic, so a client gets the same server from either. TestRankAgrees in
// proxy/dataplane/datapath checks that. The only difference is that the data plane also counts half-open legs.
//
// To choose servers for a connection, the gateway gives each usable server a rank. The server with the lowest rank becomes the
// primary, and a second pass over the other servers finds the backup. The criteria are, in this order: health, regular servers
// before those with `backup: true`, room below `maxconn`, and the `balance` method.
package balance

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"math"
	"math/bits"
	"net/netip"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// LegRole is what a new leg will be for its connection.
type LegRole uint8

// The values of LegRole.
const (
	Primary LegRole = iota // waits for room on a regular server, as in HAProxy
	Second                 // skips servers that are full
)

// Request describes the leg that needs a server.
type Request struct {
	Method configs.Balance
	Client netip.Addr
	Role   LegRole
	// Primary is the index of the service's primary or, for a second leg, of the connection's primary. Ties go to the servers
	// after it.
	Primary int
	// AllBackups means that backup servers share the legs by Method. Otherwise they are used in index order.
	AllBackups bool
}

// IsSameTier reports whether two servers from Rank share the load, as opposed to one being a reserve for the other.
func (r Request) IsSameTier(a, b Candidate) bool {
	if a.Backup && !r.AllBackups {
		return a.Index == b.Index
	}
	return a.Backup == b.Backup
}

// Candidate is a server with its current state and load.
type Candidate struct {
	catalog.Server
	Index int // among the servers of the service
	State conn.ServerState
	Legs  int // number of its legs
}

// IsFull reports whether the server has reached its connection limit.
func (c Candidate) IsFull() bool { return c.MaxConn > 0 && c.Legs >= c.MaxConn }

// Rank returns the eligible servers for a leg, best first. If the best server is full, the leg must wait. Servers that are
// down are returned only if no server is up, in case the health checks are wrong. Rank does not modify its arguments.
func Rank(r Request, candidates []Candidate, roundRobin *RoundRobin) []Candidate {
	ranked := r.usable(candidates, conn.ServerUp)
	if len(ranked) == 0 {
		ranked = r.usable(candidates, conn.ServerDown)
	}
	ranks := make(map[int]uint64, len(ranked))
	for _, c := range ranked {
		ranks[c.Index] = r.rank(c, roundRobin.wait(r.Role, c))
	}
	slices.SortFunc(ranked, func(a, b Candidate) int { return cmp.Compare(ranks[a.Index], ranks[b.Index]) })
	return ranked
}

// Pick chooses the servers for a new connection and advances the schedule, like pick_legs in balance.h. The result begins
// with the primary and the server for the second leg; the rest are fallbacks. If the best server is full, Pick returns only
// that server. r.Role must be Primary.
func Pick(r Request, candidates []Candidate, roundRobin *RoundRobin) []Candidate {
	ranked := Rank(r, candidates, roundRobin)
	if len(ranked) == 0 {
		return nil
	}
	first := ranked[0]
	if first.IsFull() {
		return []Candidate{first}
	}
	roundRobin.Advance(r.Role, first)

	r.Role = Second
	r.Primary = first.Index
	others := Rank(r, ranked[1:], roundRobin)
	if len(others) > 0 {
		roundRobin.Advance(r.Role, others[0])
	}
	return append([]Candidate{first}, others...)
}

// Unlimited is the amount of room reported when there is no limit.
const Unlimited = math.MaxInt32

// RoomBelow returns how far count is below limit. A limit of 0 means unlimited.
func RoomBelow(limit, count int) int {
	if limit == 0 {
		return Unlimited
	}
	return max(0, limit-count)
}

// Room estimates how many new connections with the given number of legs fit before maxconn is reached. The result is 0 if and
// only if the next connection must wait. Without a usable server it is Unlimited, because connections are then refused
// instead of queued. r.Role must be Primary.
func Room(r Request, candidates []Candidate, legs int) int {
	ranked := Rank(r, candidates, &RoundRobin{})
	if len(ranked) == 0 {
		return Unlimited
	}
	places := 0
	for _, c := range ranked {
		if r.IsSameTier(ranked[0], c) {
			places += RoomBelow(c.MaxConn, c.Legs)
		}
	}
	if places == 0 {
		return 0
	}
	return max(1, places/max(1, legs))
}

// usable returns the candidates that are in the given state and may receive the leg.
func (r Request) usable(candidates []Candidate, state conn.ServerState) (usable []Candidate) {
	for _, c := range candidates {
		isPassedOver := c.Weight == 0 || r.Role == Second && c.IsFull()
		if c.State == state && !isPassedOver {
			usable = append(usable, c)
		}
	}
	return usable
}

// A rank consists of these parts, from the highest bits to the lowest.
const (
	rankIsBackup = 1 << 62
	rankIsFull   = 1 << 61
	measureShift = 8 // the bits below the measure break a tie
)

// rank returns a number that is lower for a better server (rank_server).
func (r Request) rank(c Candidate, wait uint32) uint64 {
	if c.Backup && !r.AllBackups {
		return rankIsBackup | uint64(c.Index)
	}
	favourite := r.Primary + 1
	if r.Role == Primary && r.Method == configs.BalancePrimary {
		favourite = r.Primary
	}
	rank := r.measure(c, wait)<<measureShift | uint64(uint8(c.Index-favourite))
	if c.Backup {
		rank |= rankIsBackup
	}
	if c.IsFull() {
		rank |= rankIsFull
	}
	return rank
}

// measure returns the part of a rank that depends on the method (measure_of).
func (r Request) measure(c Candidate, wait uint32) uint64 {
	perWeight := func(n uint64) uint64 { return n << 8 / uint64(c.Weight) }
	switch r.Method {
	case configs.BalanceRoundRobin:
		return uint64(wait)
	case configs.BalanceLeastConn:
		return perWeight(uint64(c.Legs+1))<<waitBits | uint64(wait)
	case configs.BalanceSource:
		return perWeight(exponential(mix(fold(r.Client) ^ ServerHash(c.ClusterName()))))
	}
	return 0
}

// ServerHash returns the hash of a server's name, for `balance: source`.
func ServerHash(name string) uint32 { return crc32.ChecksumIEEE([]byte(name)) }

// fold combines the four words of an address, as the data plane stores them.
func fold(address netip.Addr) (folded uint32) {
	bytes := address.As16()
	for word := range slices.Chunk(bytes[:], 4) {
		folded ^= binary.NativeEndian.Uint32(word)
	}
	return folded
}

// mix distributes the bits of a number (last step of MurmurHash3).
func mix(x uint32) uint32 {
	x = (x ^ x>>16) * 0x85ebca6b
	x = (x ^ x>>13) * 0xc2b2ae35
	return x ^ x>>16
}

// exponential maps a hash to about -log2(1 - hash / 2^32), with 32 fractional bits. If each server's result is divided by its
// weight, a server has the lowest value with a probability proportional to its weight (weighted rendezvous hashing).
func exponential(hash uint32) uint64 {
	octaves := min(bits.LeadingZeros32(^hash), 31)
	fraction := hash << octaves << 1
	curve := (uint64(fraction) * uint64(^fraction) >> 32) * 5 / 16
	return uint64(octaves)<<32 + uint64(fraction) - curve
}

const (
	stride   = 1 << 16 // a pick costs stride / weight
	waitBits = 20
)

// RoundRobin is the state of a service's weighted round robin (stride scheduling; Waldspurger and Weihl, 1995), separately for
// each LegRole. The zero value is ready for use. Advance must not run concurrently with any other use.
type RoundRobin [2]struct {
	present uint32
	next    [configs.MaxServiceServers]uint32 // by Candidate.Index
}

// wait returns the virtual time until a server's next pick. An overdue server gets 0, and does not catch up on missed picks.
func (r *RoundRobin) wait(role LegRole, c Candidate) uint32 {
	wait := r[role].next[c.Index] - r[role].present
	if hasMissedPicks := wait>>waitBits != 0; hasMissedPicks {
		return 0
	}
	return wait
}

// Advance records that a server from Rank was assigned a leg.
func (r *RoundRobin) Advance(role LegRole, c Candidate) {
	r[role].present += r.wait(role, c)
	r[role].next[c.Index] = r[role].present + stride/uint32(c.Weight)
}
