// Package insync decides how far a standby may trust its replicated records when it takes over a shard.
//
// A record that says "the gate is closed" is true only if the active gateway has never opened that gate, nor passed masked text, without
// this standby's confirmation. But the active gateway cannot wait forever for a standby that may be dead. So it gives the standby a sync
// promise, which expires: "you have all my records, and until time T no gate opens without you". The standby keeps renewing the sync
// promise. A takeover usually comes after the last sync promise has expired, so the standby also needs evidence that the active gateway had
// stopped before the expiry.
//
// A StandbySyncTracker does no I/O and reads no clock.
//
// # The sync promise
//
// A sync promise lasts two heartbeats, which is 0.4 s with `timing: lan`. It lasts at least 0.2 s, so that a busy standby has the
// time to notice an outage.
//
//  1. A standby that has all connections asks for a sync promise 16 times in that period, but only when its last request has been
//     answered. One request covers all shards that the other gateway serves.
//  2. The active gateway tells its data plane until when the sync promise lasts, counted from the request's arrival, plus a tenth
//     for clock drift. If no sync promise was in effect, it waits 10 ms, because a packet on another processor may have read the
//     old time.
//  3. It replicates the changed connections, and then answers in the same stream. It never answers during a snapshot.
//  4. The standby counts the sync promise from the time of its request. So the sync promise ends at the standby first, however
//     late the answer is.
//
// Before a gate opens, the daemon waits until each holder of a sync promise has confirmed the record, or that sync promise has
// expired (cluster/syncpromises.go). A hung standby therefore delays clients once, for at most 0.44 s. A new daemon does not know
// the previous daemon's sync promises, so it assumes that every other gateway has just received a sync promise.
//
// # Evidence
//
// Gossip and the lease take longer than a sync promise lasts. So when a renewal is late, the standby begins to check the virtual
// IP, without waiting for gossip. These checks never cause a takeover. What the standby trusts depends on what it knows when it
// takes over:
//
//   - It trusts all records if the sync promise is still in effect. In a planned handover, the successor first waits for a fresh
//     sync promise, and the predecessor's pause extends it.
//   - It trusts all records if, within the sync promise, a server replied to a check but the virtual IP did not. The data plane
//     had then stopped.
//   - It trusts all records if, within the sync promise, the active gateway reported that it had given the shard up.
//   - It trusts only the verdicts on masked text if, within the sync promise, the active gateway's stream closed, and no new
//     stream has opened. The daemon had then ended, but its data plane may have opened the gates of stateless connections.
//   - It trusts no record's gate in any other case, for example if it has hung or just started, or its table is too small.
//
// In the last two cases, the successor logs a warning with the reason. The standby discards its evidence in these cases:
//
//   - The virtual IP replies again after its silence, or after the shard was given up. A data plane may be serving the
//     connections.
//   - Another gateway says that it serves the shard. That gateway may have changed the connections. Its own sync promise counts
//     as soon as it is the only gateway that serves the shard.
//   - The active gateway replies to gossip after its sync promise has expired, and has not given the shard up. A firewall may
//     block the link's port, and may have dropped the checks.
//   - For 0.6 s, the standby has completed no check, and has no answer from a gateway that has given the shard up. While the
//     standby hung or was cut off, a gateway may have served the shard and failed in turn.
//
// A standby cannot tell a crash from a partition in which both gateways reach clients and servers. It also overlooks a gateway or
// daemon that returns and fails again between two checks. docs/GUARANTEES.md has the consequence.
package insync
