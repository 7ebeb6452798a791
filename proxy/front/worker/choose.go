package worker

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"sync"

	"sttcp/proxy/front"
	"sttcp/proxy/front/control"
)

// This file chooses the servers of an SSH connection by the rules of proxy/bpf/tc/balance.h.

// candidate is a server that can get a new connection.
type candidate struct {
	front.Server
	weight   float64
	isBackup bool
	isFull   bool
	legs     int
	measure  float64 // the lowest one is best
	wait     float64 // virtual time until its turn
}

// turns contains the virtual times of stride scheduling, for the primary and for the second leg.
type turns struct {
	mu      sync.Mutex
	present [2]float64
	next    [2]map[uint16]float64 // by the server's ID
}

// Choose implements front.Service. It leaves out servers that are full, unless the primary must wait for one.
func (s *service) Choose(caller front.Caller) []front.Server {
	now := s.now.Load()
	rest := s.candidates(now, front.Up)
	if len(rest) == 0 {
		rest = s.candidates(now, front.Down) // the health checks may be wrong
	}
	var order []front.Server
	s.turns.mu.Lock()
	defer s.turns.mu.Unlock()
	for role := 0; role < len(s.turns.next) && len(rest) > 0; role++ {
		for i := range rest {
			rest[i].measure = measure(now.settings, caller.From.Addr(), &rest[i])
			rest[i].wait = s.turns.waitOf(now.settings, role, rest[i].ID)
		}
		slices.SortStableFunc(rest, compareCandidates)
		s.turns.take(role, &rest[0])
		if order = append(order, rest[0].Server); rest[0].isFull {
			return order // the plane lets it wait for room, although a backup server may have some
		}
		rest = slices.DeleteFunc(rest[1:], func(c candidate) bool { return c.isFull })
	}
	for _, c := range rest {
		order = append(order, c.Server)
	}
	return order
}

// candidates returns the servers that are in a mode and have a weight.
func (s *service) candidates(now *view, mode front.Mode) (all []candidate) {
	for i, settings := range now.settings.GetServers() {
		server := now.servers[i]
		if server.Mode != mode || settings.Weight == 0 {
			continue
		}
		legs := s.plane.Legs(server.ID)
		all = append(all, candidate{
			Server: server, weight: float64(settings.Weight), isBackup: settings.IsBackup,
			legs: legs, isFull: settings.MaxLegs > 0 && legs >= int(settings.MaxLegs),
		})
	}
	return all
}

func compareCandidates(a, b candidate) int {
	return cmp.Or(falseFirst(a.isBackup, b.isBackup), falseFirst(a.isFull, b.isFull),
		cmp.Compare(a.measure, b.measure), cmp.Compare(a.wait, b.wait))
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// measure returns the part of a candidate's rank that depends on the service's method.
func measure(settings *control.Service, client netip.Addr, c *candidate) float64 {
	switch settings.Balance {
	case control.Balance_BY_LEGS:
		return float64(c.legs+1) / c.weight
	case control.Balance_BY_SOURCE: // weighted rendezvous hashing: the loss of a server affects only its own clients
		sum := sha256.Sum256(append(client.AsSlice(), c.Name...))
		return -math.Log1p(-float64(binary.BigEndian.Uint64(sum[:]))/(1<<64)) / c.weight
	case control.Balance_BY_PRIMARY:
		if uint32(c.ID) != settings.Primary {
			return 1
		}
	}
	return 0
}

// waitOf returns the virtual time until a server's turn. A server that has missed turns gets only the next one.
func (t *turns) waitOf(settings *control.Service, role int, server uint16) float64 {
	if settings.Balance == control.Balance_BY_PRIMARY {
		return 0
	}
	return max(0, t.next[role][server]-t.present[role])
}

// take charges a server for its turn.
func (t *turns) take(role int, c *candidate) {
	if t.next[role] == nil {
		t.next[role] = map[uint16]float64{}
	}
	t.present[role] += c.wait
	t.next[role][c.ID] = t.present[role] + 1/c.weight
}
