/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* With `spread: true`, forwards a client's packet to the gateway that serves the packet's shard (shard.h).
 *
 * Routers may send a packet for a shared address to any gateway. A gateway that does not serve the shard rewrites the destination
 * to the shard's own address, which ARP or BGP routes to the right gateway. That gateway first restores the shared address. It
 * never forwards the packet a second time, so packets cannot loop. An ICMP error takes the same path; its shard is that of the
 * quoted packet. */
#ifndef PASS_H
#define PASS_H

#include "icmp.h"
#include "open.h"

#define ANY_SHARD SHARDS
#define NO_SERVICE_SHARD SERVICE_SHARDS

struct shard_address {
	struct address shared; /* the shared address with the same IP version */
	__u32 shard;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1024);
	__type(key, struct address);
	__type(value, struct shard_address);
} shard_addresses SEC(".maps");

static __always_inline bool is_error(const struct packet *p) { return !p->tcp_len; } /* see read_error() */

/* arrived_at returns the destination in the IP header with which a packet arrived. */
static __always_inline struct address arrived_at(const struct packet *p)
{
	return p->ip_len == sizeof(p->ip4) ? mapped_ip4(p->ip4.daddr) : *(const struct address *)&p->ip6.daddr;
}

/* set_destination rewrites the packet's destination address and corrects the checksums (RFC 1624). It returns 0 on success.
 *
 * The device may have stored a checksum of the whole packet in the skb. In IPv4 that sum stays valid, because the new header
 * checksum cancels out the new address. IPv6 has no header checksum, so the kernel must update the sum. */
__noinline int set_destination(struct __sk_buff *skb, const struct packet *p, const struct address *address)
{
	if (!p || !address)
		return -1;
	struct address was = arrived_at(p), to = *address;
	__u32 change = bpf_csum_diff(was.word, sizeof(was), to.word, sizeof(to), 0);
	__u32 check = p->link + p->ip_len + (is_error(p) ? __builtin_offsetof(struct icmp, check) : TCP_CHECK);
	bool is_ip6 = p->ip_len == sizeof(p->ip6), has_pseudo_header = is_ip6 || !is_error(p);

	if (has_pseudo_header && bpf_l4_csum_replace(skb, check, 0, change, BPF_F_PSEUDO_HDR))
		return -1;
	if (is_ip6)
		return bpf_skb_store_bytes(skb, p->link + __builtin_offsetof(struct ipv6hdr, daddr), &to, 16, BPF_F_RECOMPUTE_CSUM);
	if (bpf_l3_csum_replace(skb, p->link + __builtin_offsetof(struct iphdr, check), 0, change, 0))
		return -1;
	return bpf_skb_store_bytes(skb, p->link + __builtin_offsetof(struct iphdr, daddr), &to.word[3], 4, 0);
}

/* find_service_shard returns the service shard of a client's packet, or NO_SERVICE_SHARD if the packet is not for any service.
 * `named` is the shard that was already chosen for the packet, or ANY_SHARD.
 *
 * The shard of an existing connection takes precedence over the hash, because the list of shards may have changed since. So
 * does `named`, because the forwarding gateway may have a different list. Services with termination ignore `named`, because
 * the worker knows only the hash. */
__noinline int find_service_shard(const struct tuple *client, __u32 named, const struct globals *set)
{
	if (!client)
		return NO_SERVICE_SHARD;
	__u32 flow = find_flow(client), slot = flow_slot(flow);
	const struct entry *e = flow ? bpf_map_lookup_elem(&entries, &slot) : 0;

	if (e && !is_reusable(e))
		return service_shard_of(e);
	__u32 id = service_at(client);
	const struct service *service = find_service(id);

	if (!service)
		return NO_SERVICE_SHARD;
	if (!service->spreads)
		return service_shard_in(id, 0);
	if (named != ANY_SHARD && service->termination == TERMINATION_NONE)
		return service_shard_in(id, named);
	return service_shard_in(id, choose_shard(client, id, set));
}

/* route_to_shard fills in w->to[CLIENT] and w->fib with the route to w->shard for a client's packet. It returns false if the host
 * has no route to the shard's address, or has that address itself. */
__noinline int route_to_shard(struct __sk_buff *skb, struct workspace *w, const struct tuple *client)
{
	const struct spread *spread = client ? spread_at(&client->dst) : 0;

	if (!w || !spread || w->shard >= spread->shards) /* only other gateways have this shard */
		return false;
	struct tuple *to = &w->to[CLIENT].to;

	*to = *client;
	to->dst = source_like(&spread->shard[masked(w->shard, SHARDS)], &client->dst)->address;
	return is_routed(lookup_route(skb, w, to, 1));
}

/* pass_on sends the packet along the route that route_to_shard() found. */
__noinline int pass_on(struct __sk_buff *skb, struct workspace *w)
{
	struct counts *counts = cpu_counts();

	if (!w || !counts || set_destination(skb, &w->packet, &w->to[CLIENT].to.dst))
		return drop_packet(DROP_MALFORMED);
	struct bpf_redir_neigh next_hop = {.nh_family = w->fib.family};

	__builtin_memcpy(next_hop.ipv6_nh, w->fib.ipv6_dst, sizeof(next_hop.ipv6_nh)); /* both are unions with the IPv4 address */
	add_link_header(skb, &w->packet);
	if (!w->packet.link)
		return drop_packet(DROP_UNSENT);
	counts->passed++;
	return bpf_redirect_neigh(w->fib.ifindex, &next_hop, sizeof(next_hop), 0);
}

/* is_served_here reports whether this gateway serves a service shard. While no daemon is running, the host can lose the shard's
 * address without an update of `standby`: the address expires, or takeover/guard removes it because another host has it. The
 * routing table is therefore checked too. */
static __always_inline bool is_served_here(struct __sk_buff *skb, struct workspace *w, const struct globals *set,
                                           __u32 service_shard)
{
	if (set->standby[masked(service_shard, SERVICE_SHARDS)])
		return false;
	return daemon_runs(set, w->now) || !route_to_shard(skb, w, &w->syn.tuple);
}

/* restore_destination restores the shared address of a TCP packet forwarded by another gateway, including in the parsed copies of
 * its headers. */
static __always_inline int restore_destination(struct __sk_buff *skb, struct workspace *w, const struct address *shared)
{
	if (set_destination(skb, &w->packet, shared) || read_packet(skb, &w->packet, &w->step.in) != TCP)
		return drop_packet(DROP_MALFORMED);
	return TC_ACT_UNSPEC;
}

/* reach_shard sets w->shard for a TCP packet, or for an ICMP error about one. It returns TC_ACT_UNSPEC if this gateway must
 * handle the packet, and otherwise the action for the packet. It overwrites w->syn. */
__noinline int reach_shard(struct __sk_buff *skb, struct workspace *w, const struct globals *set)
{
	if (!w || !set)
		return TC_ACT_UNSPEC;
	const struct packet *p = &w->packet;
	struct tuple *client = &w->syn.tuple;
	struct address destination = arrived_at(p);
	const struct shard_address *passed_to = bpf_map_lookup_elem(&shard_addresses, &destination);
	bool must_restore = passed_to && !is_error(p);
	__u32 named = is_waiting(skb) ? waiting_shard(skb) : ANY_SHARD;

	*client = p->tuple;
	if (passed_to)
		named = passed_to->shard;
	if (must_restore) {
		if (is_for_leg(client) || find_flow(client)) /* a server's packet */
			return TC_ACT_UNSPEC;
		client->dst = passed_to->shared;
	} else if (!spread_at(&client->dst)) {
		return TC_ACT_UNSPEC;
	}
	__u32 service_shard = find_service_shard(client, named, set);

	if (service_shard >= NO_SERVICE_SHARD)
		return TC_ACT_UNSPEC;
	w->shard = service_shard / SERVICES;
	if (is_served_here(skb, w, set, service_shard))
		return must_restore ? restore_destination(skb, w, &client->dst) : TC_ACT_UNSPEC;
	bool may_pass = named == ANY_SHARD && !is_offer(w) && !is_same(&client->src, &client->dst);

	if (!may_pass)
		return drop_packet(DROP_OTHER_SHARD);
	return route_to_shard(skb, w, client) ? pass_on(skb, w) : drop_packet(DROP_NO_ROUTE);
}

#endif
