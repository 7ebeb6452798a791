package member

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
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
func (v *shard) matchAddresses(onHost, expired []netip.Addr) {
	if v.isActive && v.cfg.NeedsLease() && v.hasOneOf(expired) {
		v.expiresAt = time.Now()
		return
	}
	var err error
	if v.isActive {
		var added []vip.Addr
		added, err = vip.Ensure(v.addrs) // after an error, restore tries again
		v.announcer.Announce(added)
	} else if v.hasOneOf(onHost) {
		_, err = vip.Remove(v.addrs)
	}
	if err != nil {
		v.log.Error("cannot set the host's addresses for its role", "error", err)
	}
}

func (v *shard) hasOneOf(addresses []netip.Addr) bool {
	return slices.ContainsFunc(v.addrs, func(a vip.Addr) bool { return slices.Contains(addresses, a.IP()) })
}

// hasExpired reports whether the lifetime of the addresses has ended. Another gateway may have taken them by then, so only SetLifetime adds
// them again. The caller holds mu.
func (v *shard) hasExpired() bool { return !v.expiresAt.IsZero() && !time.Now().Before(v.expiresAt) }

// HasAddress reports whether the host has the virtual IP.
func (v *shard) HasAddress() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.isActive
}

// Activate makes the data plane take over the connections, then adds the addresses to the host and announces them.
func (v *shard) Activate(handover [][]byte, outage time.Duration, trust replica.TrustLevel) {
	err := v.TakeOver(handover, outage, trust)
	if err == nil {
		err = vip.EnsureFor(v.addrs, vip.Forever) // Ensure would list all addresses of the host for each virtual IP
	}
	if err != nil {
		v.log.Error("cannot fully activate virtual IP", "error", err)
	}
	v.announcer.Announce(v.addrs)
	v.notifier.Set(notify.Active)
	go func() {
		v.resetLost() // the previous gateway may have been running the previous configuration
		peers, lost := v.TakePeers()
		v.announcer.ContactPeers(v.addrs, peers, lost)
		v.Resume()
	}()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.isActive = true
}

// StandBy removes the addresses from the host and makes the data plane a standby.
func (v *shard) StandBy() {
	v.mu.Lock()
	defer v.mu.Unlock() // so that restore does not add the addresses again
	v.isActive = false
	v.expiresAt = time.Time{}
	v.announcer.Stop(v.addrs)
	leaseErr := v.SetLease(0)
	_, removeErr := vip.Remove(v.addrs)
	standbyErr := v.SetStandby(true)
	if v.cfg.Of.Spread { // the host ignored the successor's announcement, but must now pass packets on to it
		v.RemoveNeighbours()
	}
	v.notifier.Set(notify.Standby)
	if err := errors.Join(leaseErr, removeErr, standbyErr); err != nil {
		v.log.Error("cannot fully remove virtual IP", "error", err)
	}
}

// Announce announces the addresses again, after two gateways were active at the same time. If that overlap was not planned, it records that
// the other gateway may have forwarded packets. It then also repeats the notify command, because the other gateway's command may have run
// last.
func (v *shard) Announce(wasPlanned bool) {
	v.announcer.Repeat(v.addrs)
	if !wasPlanned {
		v.RecordOverlap()
	}
	v.mu.Lock()
	defer v.mu.Unlock() // so that StandBy sets its role afterwards
	if !wasPlanned && v.isActive {
		v.notifier.Set(notify.Active)
	}
}

// RemoveNeighbours removes the host's neighbour entries for the addresses.
func (v *shard) RemoveNeighbours() {
	if err := announce.RemoveNeighbours(v.addrs); err != nil {
		v.log.Error("the check of the virtual IP may miss the active gateway", "error", err)
	}
}

// Lifetime returns the time until the kernel removes the addresses.
func (v *shard) Lifetime() time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.hasExpired() {
		return role.Expired
	}
	lifetime, err := vip.Lifetime(v.addrs)
	if err != nil {
		v.log.Error("cannot read the lifetime of the virtual IP", "error", err)
	}
	if lifetime == 0 && v.cfg.NeedsLease() {
		v.expiresAt = time.Now()
		return role.Expired
	}
	if lifetime == 0 || lifetime == vip.Forever {
		return role.Unlimited
	}
	v.expiresAt = time.Now().Add(lifetime)
	return lifetime
}

// SetLifetime makes the kernel remove the addresses after lifetime, or never if that is role.Unlimited.
func (v *shard) SetLifetime(lifetime time.Duration) {
	if lifetime == role.Unlimited {
		lifetime = vip.Forever
	}
	v.mu.Lock()
	defer v.mu.Unlock() // so that restore does not add the addresses at the same time
	if err := vip.EnsureFor(v.addrs, lifetime); err != nil {
		v.log.Error("cannot set the lifetime of the virtual IP", "error", err)
	}
	if v.hasExpired() {
		v.announcer.Announce(v.addrs)
	}
	v.expiresAt = time.Now().Add(lifetime)
}

// Eligibility returns how well this gateway could serve the virtual IP now, and the hosts that it does not reach.
func (v *shard) Eligibility() (election.Eligibility, []string) {
	if !v.announcer.Up(v.needed) {
		return election.Ineligible, nil
	}
	unreached, others := v.Unreached()
	v.mu.Lock()
	defer v.mu.Unlock()
	unreached = append(unreached, v.silent...)
	if !others {
		return election.Impaired, unreached
	}
	return election.Eligible, unreached
}

// checkRouters finds the routers that do not reply, for Eligibility. Virtual IPs on the same interfaces share the result.
func checkRouters(all []*shard) {
	byInterfaces := map[string][]string{}
	for _, v := range all {
		var key string
		for _, a := range v.needed {
			key += fmt.Sprintln(a.Interface, a.IP().Is4())
		}
		if _, isKnown := byInterfaces[key]; !isKnown {
			byInterfaces[key] = announce.SilentRouters(v.needed) // before the lock, because a takeover waits for it
		}
		v.mu.Lock()
		v.silent = byInterfaces[key]
		v.mu.Unlock()
	}
}
