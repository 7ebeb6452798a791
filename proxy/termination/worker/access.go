package worker

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
)

// This file applies allow, deny and maxrate_per_client. With accept_proxy, only the worker can do that. Other services' clients have
// passed the nftables table, unless a reload of the host's firewall has just removed it.

// refusal returns why the service refuses a client, if it does. A balancer's health check has no client to judge.
func (s *service) refusal(client conn.RealClient) (why conn.EndReason, isRefused bool) {
	from := client.From.Addr().Unmap()
	switch {
	case client.IsCheck:
		return 0, false
	case !s.Access.Admits(from):
		return conn.EndDenied, true
	case !s.rates.take(s.MaxRate, from, time.Now()):
		return conn.EndRateLimited, true
	}
	return 0, false
}

// clientRates has a token bucket for each client address, which behaves like a limit of nftables.
type clientRates struct {
	mu      sync.Mutex
	fullAt  map[netip.Addr]time.Time // when a client's bucket is full again
	sweptAt time.Time
}

// take reports whether a client may open a connection now, and counts that connection.
func (r *clientRates) take(rate configs.Rate, client netip.Addr, now time.Time) bool {
	if rate.Count == 0 {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fullAt == nil {
		r.fullAt = map[netip.Addr]time.Time{}
	}
	if now.Sub(r.sweptAt) >= time.Second {
		r.sweptAt = now
		maps.DeleteFunc(r.fullAt, func(_ netip.Addr, at time.Time) bool { return !at.After(now) })
	}
	fullAt, isTracked := r.fullAt[client]
	debt := max(0, fullAt.Sub(now)) + rate.Period/time.Duration(rate.Count)
	if debt > rate.Period {
		return false
	}
	if isTracked || len(r.fullAt) < clientnet.RatedClients {
		r.fullAt[client] = now.Add(debt)
	}
	return true
}
