/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The shards of an address that all gateways have (`spread: true`, docs/design/cluster.md).
 *
 * A hash of the client's address and port selects the shard of a new connection. The connection gets one of the shard's slots,
 * and its legs come from the shard's address. pass.h forwards the client's packets to the gateway that serves the shard. */
#ifndef SHARD_H
#define SHARD_H

#include "balance.h"

#define BUCKETS 4096 /* values of the hash; a power of two */

struct spread {
	struct shard shard[SHARDS];
	__u8 bucket[BUCKETS]; /* the shard's number for each value of the hash */
	__u32 shards;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1024);
	__type(key, struct address);
	__type(value, struct spread);
} spreads SEC(".maps"); /* the key is a shared address */

static __always_inline const struct spread *spread_at(const struct address *address)
{
	struct address key = *address; /* Linux 6.1 rejects a map key that is a global function's argument */

	return bpf_map_lookup_elem(&spreads, &key);
}

/* bucket_of mirrors balance.Bucket in Go. It must never change, because all gateways must agree. */
static __always_inline __u32 bucket_of(const struct tuple *client)
{
	__u32 hash = 0;

	for (int i = 0; i < 4; i++)
		hash = hash_mix(hash + bpf_ntohl(client->src.word[i]));
	return masked(hash_mix(hash + bpf_ntohs(client->sport)), BUCKETS);
}

/* choose_shard returns the shard of a new connection to a service that spreads. The hash decides, except for a client on this
 * host: its source is the shared address, so another gateway's replies would never reach it. Such a client is given the first
 * shard that this gateway serves. */
__noinline int choose_shard(const struct tuple *client, __u32 service, const struct globals *set)
{
	const struct spread *spread = client ? spread_at(&client->dst) : 0;

	if (!spread || !set)
		return 0;
	if (!is_same(&client->src, &client->dst))
		return spread->bucket[bucket_of(client)];
	for (__u32 shard = 0; shard < SHARDS && shard < spread->shards; shard++)
		if (!set->standby[service_shard_in(service, shard)])
			return shard;
	return 0;
}

/* find_home sets w->home for a new connection in w->shard. */
__noinline int find_home(struct workspace *w, const struct globals *set)
{
	if (!w || !set)
		return 0;
	const struct spread *spread = set->has_spread ? spread_at(&w->ticket.real_client.dst) : 0;

	w->home.share = ANY_SHARE;
	if (spread)
		w->home = spread->shard[masked(w->shard, SHARDS)];
	return 0;
}

static __always_inline const struct source *source_like(const struct shard *shard, const struct address *address)
{
	return &shard->source[masked(!is_ip4(address), 2)];
}

/* home_source returns the shard's source address for a new leg to a server. It returns null if server->source and
 * server->pool apply instead. */
static __always_inline const struct source *home_source(const struct workspace *w, const struct service *service,
                                                        const struct server *server)
{
	bool is_from_shard = w->home.share != ANY_SHARE && service->termination != TERMINATION_REENCRYPTORS;

	return is_from_shard ? source_like(&w->home, &server->address) : 0;
}

#endif
