/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Redirects a leg to another server: either a joining server chosen by the daemon, or the next candidate during a handshake.
 *
 * A new connection gets two servers. Both may have failed together, and the health checks need seconds to notice. The connection
 * therefore tries the other servers in rank order, as with HAProxy's `option redispatch`. The core decides when
 * (replaceable_leg). */
#ifndef REDISPATCH_H
#define REDISPATCH_H

#include "open.h"

/* direct_leg redirects leg l to the server in w->frame. */
static __always_inline void direct_leg(struct workspace *w, struct entry *e, __u32 l, bool is_established)
{
	l = leg_index(l);
	delete_flow(w, e, l);
	record_ports(w->slot, e, false);
	e->end[l] = w->frame.end;
	record_ports(w->slot, e, is_established);
	add_flow(w, e, l);
	e->server[l] = w->frame.server;
	e->reported[l] = 0;
}

/* take_frame_port gives the leg in w->frame a source address and port from a pool. It is needed if the new server cannot be
 * reached from the source addresses that the connection already has. `held` is for has_room(). */
static __always_inline bool take_frame_port(struct workspace *w, __u32 pool, __u32 held)
{
	if (!take_port(w, pool, false, held))
		return false;
	w->frame.end.to.src = w->port_search.address;
	w->frame.end.to.sport = w->port_search.port;
	return true;
}

/* The servers that each connection has tried. Few connections are redispatched, so this is kept out of the table entries. If the
 * map evicts a connection, the connection merely tries a server again. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 16384);
	__type(key, __u64);
	__type(value, struct tried);
} tried_servers SEC(".maps"); /* the key is tried_key() */

static __always_inline __u64 tried_key(const struct workspace *w) { return (__u64)w->slot << 32 | w->generation; }

static __always_inline void add_tried(struct tried *tried, __u32 server)
{
	if (tried->count < MAX_TRIED && !has_tried(tried, server))
		tried->server[masked(tried->count++, MAX_TRIED)] = server;
}

/* find_further_server sets w->ranking.best to the best server that is up, has room, and has not been tried. It returns false if
 * there is none. */
__noinline int find_further_server(struct workspace *w, const struct service *service, const struct globals *set)
{
	struct load_table *all = all_loads();

	if (!w || !service || !set || !all || w->ranking.tried.count >= MAX_TRIED)
		return false;
	struct server_search search = {w, service, set};
	struct load *of_service = &all->service[masked(w->ticket.service, SERVICES)];

	find_best(&search, of_service, ROLE_SECOND, SERVICE_SERVERS);
	if (w->ranking.lowest == UNRANKED || w->ranking.lowest & RANK_IS_DOWN)
		return false;
	advance_schedule(&w->ranking, service, all, of_service);
	return true;
}

/* address_further_server fills in w->frame for the server in w->ranking.best. The leg keeps the connection's source address and
 * port if it can. It returns false if the server cannot be addressed. */
__noinline int address_further_server(struct workspace *w, const struct entry *e, const struct service *service)
{
	if (!w || !e || !service)
		return false;
	const struct server *server = server_at(service, w->ranking.best);
	__u32 primary = leg_index(e->conn.primary);
	struct tuple *to = &w->frame.end.to;
	bool has_fixed_source = e->source == SOURCE_CLIENT || e->shard;

	*to = e->end[primary].to;
	to->dst = server->address;
	to->dport = server->port ?: e->service_port ?: w->ticket.real_client.dport;
	w->frame.end.hop = (struct hop){.ifindex = server->ifindex, .until = w->now};
	w->frame.server = server->id;
	if (has_fixed_source && is_ip4(&to->src) != is_ip4(&to->dst))
		return false;
	bool keeps_source = has_fixed_source || is_same(&to->src, &server->source);

	if (!has_flow(e, primary))
		return keeps_source || take_frame_port(w, server->pool, client_net_load(client_address(e)));
	if (!has_fixed_source)
		to->src = server->source;
	return flow_use(w, to) == PORT_FREE;
}

/* recall_tried prepares the search for another server. */
__noinline int recall_tried(struct workspace *w, const struct entry *e, const struct service *service)
{
	if (!w || !e || !service)
		return 0;
	__u64 key = tried_key(w);
	const struct tried *known = bpf_map_lookup_elem(&tried_servers, &key);

	w->ticket = (struct ticket){.service = e->service, .server = ANY_SERVER};
	w->ticket.real_client = real_client_of(e);
	begin_ranking(w, service);
	if (known)
		w->ranking.tried = *known;
	for (int l = 0; l < LEGS; l++)
		if (e->end[l].to.dport && !has_bit(e->conn.spare, l))
			add_tried(&w->ranking.tried, e->server[l]);
	return 0;
}

/* remember_tried stores the servers that a connection has tried. If a repeated SYN found no other server, the next search starts
 * over, because a silent server may only have been overloaded. */
__noinline int remember_tried(struct workspace *w, int is_exhausted)
{
	if (!w)
		return 0;
	__u64 key = tried_key(w);
	struct tried tried = w->ranking.tried; /* Linux 6.1 rejects a map value that is a global function's argument */

	if (is_exhausted && w->from == CLIENT)
		tried.count = 0;
	bpf_map_update_elem(&tried_servers, &key, &tried, BPF_ANY);
	return 0;
}

/* redirect_leg gives leg l the server in w->ranking.best, if the connection can address that server. */
static __always_inline void redirect_leg(struct workspace *w, struct entry *e, const struct service *service, __u32 l)
{
	add_tried(&w->ranking.tried, server_at(service, w->ranking.best)->id);
	w->step.choice.has_further_server = address_further_server(w, e, service);
	if (w->step.choice.has_further_server)
		direct_leg(w, e, l, false);
}

static __always_inline bool may_try_further_servers(const struct entry *e, const struct service *service)
{
	return service && service->servers > LEGS && !e->stateful && e->termination != TERMINATION_DIRECT;
}

/* offer_further_server runs before each step of an opening connection and assigns another server to a leg that needs one. */
__noinline int offer_further_server(struct workspace *w, struct entry *e, const struct globals *set)
{
	if (!w || !e)
		return 0;
	w->step.from = w->from;
	w->step.now = w->now;
	w->step.choice.has_further_server = 0;
	__u32 l = replaceable_leg(&e->conn, &w->step);
	const struct service *service = l == NOBODY ? 0 : find_service(e->service);

	if (!may_try_further_servers(e, service))
		return 0;
	recall_tried(w, e, service);
	bool is_found = find_further_server(w, service, set);

	if (is_found)
		redirect_leg(w, e, service, l);
	return remember_tried(w, !is_found);
}

#endif
