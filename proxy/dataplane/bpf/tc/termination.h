/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Services with FTP, tls, ssh or accept_proxy. The worker terminates the clients' TCP and any encryption, so the data
 * plane leaves the clients' packets to the host's network stack.
 *
 * The worker then acts as the data plane's client. It writes a ticket into shared memory, and connects to the rendezvous address,
 * a fixed address on lo (proxy/dataplane/ticket). The ticket names the service and the real client's connection. If the servers
 * need encryption too, each leg leads back to the worker, at a re-encryptor: an address on lo that represents one server. */
#ifndef TERMINATION_H
#define TERMINATION_H

#include "ports.h"

#define RENDEZVOUS 0x7f4d0001 /* 127.77.0.1 */
#define RENDEZVOUS_PORT 4
#define LEG_SOURCE 0x7f4d0002 /* 127.77.0.2, the source address of legs to re-encryptors */
#define TICKETS 4096          /* a power of two */
#define ANY_SERVER 0xffff
#define ERROR_MARK 0x57a60000 /* skb->mark of an ICMP error for the worker; a routing rule keeps it on this host */

struct ticket_registry {
	__u64 serial;                  /* only the workers use it */
	struct ticket ticket[TICKETS]; /* indexed by the low bits of the owner's address */
};

/* Workers write this memory, so the data plane checks a copy of each ticket. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct ticket_registry);
} tickets SEC(".maps");

/* The listening sockets of the workers, for IPv4 and IPv6. */
struct {
	__uint(type, BPF_MAP_TYPE_SOCKMAP);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, __u64);
} worker_listeners SEC(".maps");

static __always_inline bool is_address(const struct address *a, __u32 ip4) { return a->word[3] == bpf_htonl(ip4) && is_ip4(a); }

static __always_inline bool is_for_rendezvous(const struct tuple *tuple)
{
	return tuple->dport == bpf_htons(RENDEZVOUS_PORT) && is_address(&tuple->dst, RENDEZVOUS);
}

/* is_martian reports whether a packet from the network claims a loopback address (RFC 1122, 3.2.1.3). */
static __always_inline bool is_martian(const struct __sk_buff *skb, const struct tuple *tuple)
{
	return skb->ifindex != LOOPBACK && (is_loopback(&tuple->src) || is_loopback(&tuple->dst));
}

/* ticket_place returns the element of `tickets` that belongs to a packet's source address. */
static __always_inline struct ticket *ticket_place(const struct tuple *tuple)
{
	__u32 zero = 0, address = bpf_ntohl(tuple->src.word[3]);
	struct ticket_registry *registry = bpf_map_lookup_elem(&tickets, &zero);

	asm volatile("" : "+r"(address)); /* the mask must come after the byte swap, or the verifier does not see it */
	return registry ? &registry->ticket[address & (TICKETS - 1)] : 0;
}

/* read_ticket copies the ticket of the packet's sender to w->ticket. It returns false if there is none. */
__noinline int read_ticket(struct workspace *w)
{
	if (!w)
		return false;
	const struct tuple *tuple = &w->packet.tuple;
	struct ticket *place = ticket_place(tuple);
	__u64 owner = (__u64)bpf_ntohl(tuple->src.word[3]) << 16 | bpf_ntohs(tuple->sport);

	/* The atomic operations change nothing. They show that no worker wrote the ticket during the copy. */
	if (!place || !is_loopback(&tuple->src) || __sync_val_compare_and_swap(&place->owner, owner, owner) != owner)
		return false;
	w->ticket = *place;
	return __sync_val_compare_and_swap(&place->owner, owner, owner) == owner;
}

/* spend_ticket removes from the registry the ticket that read_ticket() copied. */
static __always_inline void spend_ticket(const struct workspace *w)
{
	struct ticket *place = ticket_place(&w->packet.tuple);

	if (place)
		__sync_val_compare_and_swap(&place->owner, w->ticket.owner, 0);
}

/* is_for_ftp_data reports whether a new connection leads to a passive port of an FTP server. */
static __always_inline bool is_for_ftp_data(const struct ticket *ticket, const struct service *service)
{
	return service->is_ftp && ticket->data_port;
}

/* is_leg_to_reencryptor reports whether a tuple belongs to a live or joining leg that leads to one of the worker's
 * re-encryptors. */
static __always_inline bool is_leg_to_reencryptor(const struct tuple *tuple)
{
	__u32 slot = slot_at(&tuple->src, tuple->sport);
	const struct entry *e = bpf_map_lookup_elem(&entries, &slot);

	if (!e || e->termination != TERMINATION_REENCRYPTORS)
		return false;
	for (int l = 0; l < LEGS; l++) {
		const struct tuple *to = &e->end[l].to;
		bool is_in_use = is_live(&e->conn.leg[l]) || (is_joining(&e->conn) && e->conn.join.leg == l);

		if (is_in_use && to->dport == tuple->dport && is_same(&to->dst, &tuple->dst))
			return true;
	}
	return false;
}

#endif
