// Package bpf contains the sources of the data plane. e2e/model imports it, so that Go compiles the model again when
// they have changed.
//
// docs/design/dataplane.md introduces the data plane, and each C file begins with its own overview. The following rules span
// several files.
//
// # Old connections
//
// A connection can stay open for years and carry terabytes. Three kinds of numbers could wrap around in that time.
//
// Times have 64 bits and count milliseconds of the monotonic clock. A record carries ages instead, because each gateway has its
// own clock. A time can therefore precede this machine's boot, in which case it is negative. TestTimesHave64Bits checks the
// width.
//
// Sequence numbers wrap around after 4 GiB and can be compared only within 2 GiB, so nothing is derived from the initial sequence
// number. Instead, each stream has a base, which begins there and then follows the stream at a distance of 256 to 512 MiB
// (first_request in conn.h). Whenever a base moves, the standbys receive a new record and the daemon receives a compare event.
//
// TCP timestamps can be compared for 25 days, or for 36 minutes if a clock counts microseconds. An endpoint drops segments whose
// timestamps go backwards (PAWS, RFC 7323). The data plane prevents that in these cases:
//
//   - If an endpoint has been silent for two minutes, the data plane accepts its next timestamp, even if that seems older than
//     the last one.
//   - If the primary's clock has advanced by half its range since the client's last segment, it lets the clock continue from that
//     segment.
//   - If the backup's clock has fallen behind the primary's, as without NTP, it sets the backup's clock forward, because a
//     gateway that takes over may have only that clock to go by.
//   - If a server joined after the client had been silent for half the range of its clock, it lets the client's clock continue
//     from that server's echo.
//
// # How a packet leaves
//
// For one received packet, the data plane sends up to three: to the client and to each of two servers
// (proxy/dataplane/bpf/tc/send.h). For each destination it caches a hop: the interface, MAC addresses and MTU from the host's
// routing table. A cached hop expires after a second. The kernel's route lookup does not reveal the host's own addresses or the
// `mtu` option of a route, so the daemon supplies both (proxy/dataplane/route).
//
// A connection uses the same MSS towards the client and the servers. It is the lowest value that the client's SYN, the servers'
// TCP options, and the routes to the client and to all servers allow. The MSS thus stays valid when the connection moves to
// another server or gateway. If a route's MTU shrinks later, the data plane sends ICMP "packet too big" to the sender of the
// data: the client, or both servers.
//
// # The order of packets
//
// A server mistakes reordering for loss and slows down. The data plane therefore hands a connection's payload to the interface in
// the order in which it passed the gate.
//
//   - A card delivers packets in batches, so the rest of a batch overtakes a packet that waits in any queue. A packet that the
//     gate truncates, and a copy for `lo` or for an unknown neighbor, bypass all queues (proxy/dataplane/bpf/tc/cut.h).
//   - The two servers' packets arrive on two processors. With two legs, payload for the client leaves while the connection's
//     entry is locked.
//   - Bonds, qdiscs, cards and routers choose a path by a packet's hash, receive queue or IPv6 flow label, which differ between
//     the servers. The data plane clears all three in packets to the client.
//
// The price is that a truncated packet leaves as single segments, because the kernel merges segments only behind a queue.
//
// These causes of reordering remain:
//
//   - With transmit packet steering (XPS), Linux chooses a card's queue by the processor. The two servers' packets may then wait
//     in two queues.
//   - With one leg, a server's packet may overtake bytes that the daemon injects at the same moment.
//   - Once a second, a packet goes through the kernel's neighbor table. If the route has several next hops on one interface, the
//     kernel may choose a next hop other than the cached one.
//   - A truncated packet does wait in a queue if the host of a virtual machine merged it and the gateway's kernel has not been
//     updated since 2023.
//
// # A router's duties
//
// The data plane forwards packets before the kernel's IP layer sees them, so the gateway must itself do what Linux does for a
// router, or have a reason not to.
//
//   - Large receive offload (LRO): Linux switches it off, including on lower devices. The daemon switches it off on every
//     interface, at startup and whenever an interface changes (proxy/dataplane/datapath/netdev/offloads.go). That includes the
//     cards below a bond, bridge, VLAN or macvlan, and Hyper-V's virtual function.
//   - A packet that LRO has merged anyway: Linux drops it. eBPF cannot recognize such a packet. The status reports the interface
//     instead.
//   - `rx-gro-list`: Linux keeps it, and translates only the addresses and ports of the merged segments. The daemon switches it
//     off, because each segment needs new sequence numbers too.
//   - GRO and `rx-gro-hw`: Linux keeps them, because their packets can be segmented again. So does the gateway.
//   - BIG TCP: Linux forwards packets above 64 KiB. The status warns. The data plane forwards such a packet, but copies at most
//     80 KiB of it to the daemon. Some kernels also give it an IPv6 extension header.
//   - A frame for another MAC address: Linux does not forward it. The data plane leaves it to the host.
//   - VLAN tags: Linux handles a frame at its VLAN's interface, and removes a tag of VLAN 0. So does the gateway.
//   - IP version, length and header checksum: Linux drops an invalid packet. The data plane leaves an invalid packet to the host,
//     which drops it.
//   - Headers outside the packet's first buffer: Linux moves them there. The data plane reads and writes only through helpers,
//     which handle any layout.
//   - Ethernet padding, and the card's sum of the packet: Linux discards both. So does the gateway (`strip_frame`).
//   - IP options and IPv6 extension headers: Linux processes or skips them. The data plane leaves these packets to the host, so
//     such a connection fails. TCP stacks send none by default.
//   - Fragments: Linux forwards them. The data plane needs whole segments, so it reassembles IPv4 fragments
//     (proxy/dataplane/bpf/tc/fragment.h).
//   - The source address, the firewall and IPsec: Linux checks each packet. The host checks the SYN. Later packets must fit the
//     connection's sequence numbers. docs/HOST.md lists what the data plane bypasses.
//   - TTL and hop limit: Linux decrements it, and sends "time exceeded" at 0. The data plane decrements it, but raises a low TTL
//     once. It sends no "time exceeded".
//   - The TCP checksum: Linux leaves it to the destination. The data plane drops a client's segment with a wrong checksum,
//     because it must not act on a segment that the servers would drop.
//   - MTU: Linux compares each segment of a merged packet, and sends "packet too big" or fragments. The gateway does the same, but
//     the data plane cannot fragment, so it always sends the error. The MSS normally prevents both.
//   - ICMP redirects: Linux tells the sender about a shorter path. The gateway sends none, because packets must pass through the
//     gateway.
//   - The time of arrival: Linux clears it, or the qdisc `fq` would mistake it for a departure time. The kernel clears it at each
//     redirect.
//   - The card's transmit queue: Linux chooses it by the processor, the receive queue or the flow's hash. The gateway does the
//     same, but a packet to the client loses its server's queue and hash.
//   - Priority: Linux derives it from the TOS field of IPv4. The data plane sets none, so that a client cannot choose its place
//     in the host's queues.
//
// # While servers are unreachable
//
// If no server can continue a connection, the client waits. Like a router, the gateway answers a client's retransmissions with
// ICMP "host unreachable" once the server has been silent for 3 s. A Linux client then stops doubling its retransmission timeout
// (RFC 6069), so it continues soon after the server is back.
//
// # Redispatch
//
// A new connection gets two servers: two legs, or one leg and a spare that replaces it. If neither accepts the connection, the
// data plane ranks the servers again, without those that the connection has tried, and directs a leg to the best one
// (proxy/dataplane/bpf/tc/redispatch.h). It does not simply drop the SYN and let the client start again: `balance: source` would
// choose the same servers, and no client would ever be refused.
//
// A server with a full accept queue is silent too, and so is a server whose SYN was lost. So a silent server is never given up
// for good. The connection always keeps one silent server, as its primary or its spare, and when no other server is left, the
// connection tries all servers again.
//
// # Timestamps
//
// No endpoint may measure a round trip that is shorter than the real path (P6; see "Distant clients" in
// docs/design/dataplane.md).
//
//   - A segment to a server that has neither sent nor acknowledged data echoes the SYN-ACK, which SYN cookies and deferred
//     accepts need.
//   - A segment from the client to the primary has the client's echo. After a failover, an echo that may be the previous
//     primary's becomes 0.
//   - A segment to a backup that retransmits after the comparison has stalled for a second echoes a time 300 ms ago, by the rate
//     of the backup's clock since its previous packet. Without a sample the backup would double its retransmission timeout at
//     each loss, and never reset it.
//   - Any other segment to a server echoes 0, from which Linux and BSD take no sample.
//   - A probe of the client repeats the last timestamp that the client was sent.
//   - Any other segment to the client has the primary's clock, even if the backup has caused the segment.
//
// If a server repeats its SYN-ACK, the data plane does not answer by itself. It probes the client, whose reply completes the
// handshake after a real round trip. The server can still measure too short a time if a packet of the client was already on its
// way.
//
// # Losses
//
//   - The client gets a D-SACK (a report of a duplicate, RFC 2883) when all servers of the connection have sent it. Without
//     timestamps, that is how the client learns that its path reorders packets.
//   - At a closed gate the slower server sets the pace, so both servers get the client's SACK blocks. Of the backup's
//     retransmissions, only bytes that have not passed yet are forwarded.
//   - A closed gate removes the client's D-SACKs for less than a segment. The servers cut their segments differently, so even a
//     needed retransmission repeats some bytes. Linux would detect losses ever later, and BBR would overestimate the rate.
//   - Both servers do get a D-SACK for the last bytes of a client that has no gap. That D-SACK answers a tail loss probe, which a
//     server would otherwise count as a loss (RFC 8985, 7.4.2). A backup that has already sent further bytes misses that D-SACK
//     (hides_gap).
//   - At an open gate, the backup does not get the client's SACK blocks. They would slow it down at each loss, so it would lag
//     more often.
//   - If the primary falls silent at an open gate, the backup's retransmissions pass as far as they are proven. Otherwise the
//     client would acknowledge nothing after a lost segment, and a lagging backup could never catch up. If the gateway has only a
//     digest of that segment, the proof may be out of the backup's reach. The client then waits for the primary, as on a direct
//     connection.
//   - If a segment is lost between a server and a closed gate, the later bytes pass, and the client reports the gap to both
//     servers. The data plane reports the gap itself only if the client has all earlier bytes, and none of the later bytes can
//     pass.
//   - So a server can also slow down for the other server's losses. And a server that leads considers its held bytes lost too,
//     and retransmits them.
//
// # Reordering
//
// A server that considers a late packet lost retransmits the packet and slows down. The server undoes that when a timestamp echo
// (RFC 3522) or a D-SACK (RFC 3708) shows that the retransmission was needless.
//
//   - The primary gets the client's echoes and D-SACKs. If a retransmission has crossed its acknowledgement, the data plane does
//     not forward the retransmission, and sends the D-SACK itself.
//   - Within a flight, the backup gets no such evidence from the client, and at a closed gate a slow backup sets the pace. So the
//     backup does not see a gap of the client for the first 15 ms: it gets neither the SACK blocks nor the duplicate ACKs. The
//     exception is a gap that only the backup can fill.
//
// An estimated echo for the backup would help only connections with timestamps. And if that echo is too old, the backup also
// abandons the retransmissions that are needed after a gateway's failure.
//
// # Losses in a takeover
//
// When a gateway fails, the packets in flight and the store are lost. At a closed gate the client then gets no later bytes, so it
// sends no SACK block that would reveal the loss. Each server waits for its own retransmission timeout, which has doubled during
// the outage. The first retransmission waits in the store, and the other server's passes.
//
// If the client has several gaps, the successor does not acknowledge the bytes between them. The servers then discard their SACK
// information (RFC 2018, 8), and repeat everything in order. Otherwise each gap would cost another timeout.
//
// # Probes after a crash
//
// After a crash, the new gateway learns the current sequence numbers by probes (proxy/dataplane/bpf/core/takeover.h). Firewalls
// such as pf drop a segment whose numbers are more than a window old. So the probe is an ordinary keep-alive with the most recent
// numbers that the gateway can find:
//
//   - An idle connection uses the replicated state. A connection is replicated again when it becomes idle, if it has two
//     servers or has carried 32 KiB.
//   - If the client sends, its packet has the numbers.
//   - If only a server sends, they come from the client's reply to a probe, which the data plane places just before the byte
//     that the server retransmits.
//
// A probe to a server acknowledges only bytes that the client is known to have. BSD accepts the acknowledgement number even from
// an old segment. If a probe acknowledged a byte that was lost on its way to the client, the server would never retransmit that
// byte.
//
// Keep-alives alone would be slow, because Linux answers only one in 500 ms. If that reply is lost, or still goes to the former
// gateway, a busy client would have to wait. But Linux answers every old segment that has payload. So when a packet with payload
// arrives, the gateway also sends that payload as a probe, numbered 1 GiB before the window so that no server can accept it. If a
// firewall drops such probes, the recovery only takes longer.
//
// A probe's reply does not show whether the last number was a FIN, so a connection that was closing can finish unnoticed. The
// gateway therefore sends a silent client another keep-alive 5 s after the recovery, and repeats that while the connection is
// half-closed. A client that answers none of these keep-alives still has the service's whole keep-alive time to return.
//
// If the gateway resets a client whose numbers are still unknown, the client may ignore the RST. So the gateway then sends
// keep-alives for up to 3 s, and answers the client's reply with a RST that has the right number (follow_up_reset). The same
// follows each other reset of an open connection, because a RST can be lost. Only a server's RST that passes at once is sent
// once, as on a direct connection. If a stateful connection is killed in its recovery, the client is reset at once, and the
// servers after they have revealed their numbers.
package bpf
