// Package role decides when a gateway serves a shard, which is usually a whole virtual IP. Its StateMachine combines the election
// (package election) with the lease that stateful services need (package lease). It also controls planned handovers, and the
// lifetime of the address.
//
// The caller reports events through the StateMachine's methods and then calls Step until it returns nil. A StateMachine does no I/O
// and reads no clock. Its times count from the host's boot, so Time.UnixNano is CLOCK_BOOTTIME, which the data plane reads
// too.
//
// # When the lease is late
//
// Giving up a virtual IP is costly: it resets the TLS, SSH and FTP clients, and interrupts the stateless services at the same
// address. These rules keep a gateway from doing so merely because a disk, the network or a restart is slow (see whyStepDown).
//
// Renewing the lease never waits for a disk. Once a voter has the ballot on disk, it answers each renewal at once, and reports
// which decisions it has stored so far. So a slow disk delays new decisions, but the lease does not expire.
//
// An expired lease only pauses the stateful services. The gateway keeps the address, and asks for the lease again with a new
// ballot. It becomes standby only in two cases:
//
//   - The voters show that another gateway has been elected since. If it stayed active, the gateway would continue with old
//     decisions and sequence numbers.
//   - For five leases, no majority has promised its ballot. Without this limit the pause would never end, because no standby takes
//     over while the address replies. A voter promises at once, even while its disk is writing. The time in which the daemon has
//     stalled does not count, because replies may wait unread.
//
// If a majority has promised its ballot, but five leases and ten seconds have not been enough to get the lease, the gateway hands over to
// a standby that is in sync. Either the daemon is starved, or its disk hangs and it cannot reach enough other voters. The time in which
// a majority is still writing does not count, because no other gateway could get the lease either. Without such a standby, the gateway
// keeps the address, even if its disk hangs while it is cut off from the standby.
//
// A successor that is missing connections makes the backups stale. So a standby that is not in sync first gives the previous gateway some
// seconds to return (cluster/role/candidacy.go).
//
// Before a planned restart, the daemon gets a lease of five times `cluster.timing.lease`, and extends the address's lifetime to
// match. That applies to a reload and to `systemctl restart`. The data plane keeps serving on this lease while no daemon runs. A
// voter therefore stores the requested length before it grants it, and never shortens a grant. Otherwise a second gateway could
// get the lease too early.
//
// # When the daemon dies
//
// With a lease, the data plane checks its expiry for every packet, and the address has a limited lifetime in the kernel. So a gateway
// whose daemon has died first stops serving, and then stops replying at the virtual IP. The kernel can be up to two seconds late,
// so takeover/guard removes the address 1.7 s after a crash, unless a new daemon has started. A standby then becomes a candidate:
// it asks for the lease, and gets it, with the stored decisions, when the old lease has expired. Only then does the standby
// increase the term. So a standby's false alarm cannot depose a healthy gateway, and of two gateways that start together, the
// first to get the lease stays active.
//
// # An isolated gateway
//
// A gateway that is cut off pauses its data plane until it knows that nobody has taken over (cluster/election/hold.go). The pause is a
// deadline in the kernel, so it is already in effect when the network returns.
//
// If a gateway without a daemon is cut off, a standby takes over, and two hosts would have the address when the network returns.
// An address that always expired without the daemon would move at each crash of the daemon. So it gets a lifetime only when the
// daemon notices that it is cut off (cluster/role/lifetime.go). If the daemon has died first, takeover/guard resolves the
// conflict.
//
// docs/CLUSTER.md has the limits of these mechanisms.
package role
