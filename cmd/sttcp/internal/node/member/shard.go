package member

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/role"
	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/takeover/announce"
	"sttcp/takeover/notify"
	"sttcp/takeover/replica"
	"sttcp/takeover/vip"
)

// shard implements cluster.LocalShard: it serves a configs.Shard while this gateway is active for it.
type shard struct {
	*controller.Shard
	cfg       *configs.Shard
	log       *slog.Logger
	announcer host.Announcer
	notifier  *notify.Notifier // nil without a command
	addrs     []vip.Addr       // client-facing addresses, then source addresses; on the interfaces they had at startup
	needed    []vip.Addr       // addrs and the shared addresses; their interfaces must be up
	resetLost func()           // resets the connections of addresses that an edit has removed

	mu        sync.Mutex // guards the fields below
	isActive  bool       // the host must have addrs
	expiresAt time.Time  // when the kernel removes addrs; zero: never, or not known
	silent    []string   // routers that do not reply, see announce.SilentRouters
}

// matchAddresses adds all of the shard's addresses if this gateway is active, and removes them otherwise. The host may have only some of
// them, if a reload has added an address, or the previous daemon was killed during a takeover. onHost holds the host's addresses from
// before the start, and expired holds the addresses that the kernel has removed since.
func (s *shard) matchAddresses(onHost, expired []netip.Addr) {
	if s.isActive && s.cfg.NeedsLease() && s.hasOneOf(expired) {
		s.expiresAt = time.Now()
		return
	}
	var err error
	if s.isActive {
		var added []vip.Addr
		added, err = vip.Ensure(s.addrs) // after an error, restore tries again
		s.announcer.Announce(added)
	} else if s.hasOneOf(onHost) {
		_, err = vip.Remove(s.addrs)
	}
	if err != nil {
		s.log.Error("cannot set the host's addresses for its role", "error", err)
	}
}

func (s *shard) hasOneOf(addresses []netip.Addr) bool {
	return slices.ContainsFunc(s.addrs, func(a vip.Addr) bool { return slices.Contains(addresses, a.IP()) })
}

// hasExpired reports whether the lifetime of the addresses has ended. Another gateway may have taken them by then, so only SetLifetime adds
// them again. The caller holds mu.
func (s *shard) hasExpired() bool { return !s.expiresAt.IsZero() && !time.Now().Before(s.expiresAt) }

// HasAddress reports whether the host has the virtual IP.
func (s *shard) HasAddress() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isActive
}

// Activate makes the data plane take over the connections, then adds the addresses to the host and announces them.
func (s *shard) Activate(handover [][]byte, outage time.Duration, trust replica.TrustLevel) {
	err := s.TakeOver(handover, outage, trust)
	if err == nil {
		err = vip.EnsureFor(s.addrs, vip.Forever) // Ensure would list all addresses of the host for each virtual IP
	}
	if err != nil {
		s.log.Error("cannot fully activate virtual IP", "error", err)
	}
	s.announcer.Announce(s.addrs)
	s.notifier.Set(notify.Active)
	go func() {
		s.resetLost() // the previous gateway may have been running the previous configuration
		peers, lost := s.TakePeers()
		s.announcer.ContactPeers(s.addrs, peers, lost)
		s.Resume()
	}()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isActive = true
}

// StandBy removes the addresses from the host and makes the data plane a standby.
func (s *shard) StandBy() {
	s.mu.Lock()
	defer s.mu.Unlock() // so that restore does not add the addresses again
	s.isActive = false
	s.expiresAt = time.Time{}
	s.announcer.Stop(s.addrs)
	leaseErr := s.SetLease(0)
	_, removeErr := vip.Remove(s.addrs)
	standbyErr := s.SetStandby(true)
	if s.cfg.Of.Spread { // the host ignored the successor's announcement, but must now pass packets on to it
		s.RemoveNeighbours()
	}
	s.notifier.Set(notify.Standby)
	if err := errors.Join(leaseErr, removeErr, standbyErr); err != nil {
		s.log.Error("cannot fully remove virtual IP", "error", err)
	}
}

// Announce announces the addresses again, after two gateways were active at the same time. If that overlap was not planned, it records that
// the other gateway may have forwarded packets. It then also repeats the notify command, because the other gateway's command may have run
// last.
func (s *shard) Announce(wasPlanned bool) {
	s.announcer.Repeat(s.addrs)
	if !wasPlanned {
		s.RecordOverlap()
	}
	s.mu.Lock()
	defer s.mu.Unlock() // so that StandBy sets its role afterwards
	if !wasPlanned && s.isActive {
		s.notifier.Set(notify.Active)
	}
}

// RemoveNeighbours removes the host's neighbour entries for the addresses.
func (s *shard) RemoveNeighbours() {
	if err := announce.RemoveNeighbours(s.addrs); err != nil {
		s.log.Error("the check of the virtual IP may miss the active gateway", "error", err)
	}
}

// Lifetime returns the time until the kernel removes the addresses.
func (s *shard) Lifetime() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasExpired() {
		return role.Expired
	}
	lifetime, err := vip.Lifetime(s.addrs)
	if err != nil {
		s.log.Error("cannot read the lifetime of the virtual IP", "error", err)
	}
	if lifetime == 0 && s.cfg.NeedsLease() {
		s.expiresAt = time.Now()
		return role.Expired
	}
	if lifetime == 0 || lifetime == vip.Forever {
		return role.Unlimited
	}
	s.expiresAt = time.Now().Add(lifetime)
	return lifetime
}

// SetLifetime makes the kernel remove the addresses after lifetime, or never if that is role.Unlimited.
func (s *shard) SetLifetime(lifetime time.Duration) {
	if lifetime == role.Unlimited {
		lifetime = vip.Forever
	}
	s.mu.Lock()
	defer s.mu.Unlock() // so that restore does not add the addresses at the same time
	if err := vip.EnsureFor(s.addrs, lifetime); err != nil {
		s.log.Error("cannot set the lifetime of the virtual IP", "error", err)
	}
	if s.hasExpired() {
		s.announcer.Announce(s.addrs)
	}
	s.expiresAt = time.Now().Add(lifetime)
}

// Eligibility returns how well this gateway could serve the virtual IP now, and the hosts that it does not reach.
func (s *shard) Eligibility() (election.Eligibility, []string) {
	if !s.announcer.Up(s.needed) {
		return election.Ineligible, nil
	}
	unreached, others := s.Unreached()
	s.mu.Lock()
	defer s.mu.Unlock()
	unreached = append(unreached, s.silent...)
	if !others {
		return election.Impaired, unreached
	}
	return election.Eligible, unreached
}

// checkRouters finds the routers that do not reply, for Eligibility. Virtual IPs on the same interfaces share the result.
func checkRouters(all []*shard) {
	byInterfaces := map[string][]string{}
	for _, v := range all {
		var key strings.Builder
		for _, a := range v.needed {
			fmt.Fprintln(&key, a.Interface, a.IP().Is4())
		}
		if _, isKnown := byInterfaces[key.String()]; !isKnown {
			byInterfaces[key.String()] = announce.SilentRouters(v.needed) // before the lock, because a takeover waits for it
		}
		v.mu.Lock()
		v.silent = byInterfaces[key.String()]
		v.mu.Unlock()
	}
}
