/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* FTP. For each data connection, a server names a port in its reply, and the two servers name
 * different ones. So the plane sends such replies to the process, which rewrites and returns them
 * (proxy/ftp). The same applies to the client's commands for active mode. `data_ports` contains the
 * ports at which servers expect data connections. */

#ifndef FTP_H
#define FTP_H

#include "decide.h"
#include "events.h"

#define LONGEST_LINE 1024
#define WORD(a, b, c, d) ((a) | (b) << 8 | (c) << 16 | (d) << 24)
#define UPPER_CASE 0xdfdfdfdf

struct data_port {
	__u32 until;        /* ms; time after which the client can no longer open the data connection */
	__be16 port[LEGS];  /* port at which each server expects the connection; 0: this server has no leg */
	__u8 primary;       /* leg of the primary */
	__u8 server[LEGS];  /* index of each leg's server in the service */
	__u8 padding;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 16384);
	__type(key, struct data_key);
	__type(value, struct data_port);
} data_ports SEC(".maps");

/* ---- the control connection ---- */

/* is_special reports whether the payload is a client's command for active mode, or a server's
 * reply that names a port, greets, ends a transfer, or reports an error. */
static __always_inline int is_special(struct __sk_buff *skb, const struct work *w)
{
	__u32 word, len = w->packet.payload;

	if (len < sizeof(word) || len > LONGEST_LINE ||
	    bpf_skb_load_bytes(skb, w->packet.link + w->packet.ip_len + w->packet.tcp_len, &word, sizeof(word)))
		return 0;
	if (w->from == CLIENT)
		return (word & UPPER_CASE) == WORD('P', 'O', 'R', 'T') || (word & UPPER_CASE) == WORD('E', 'P', 'R', 'T');
	if ((word & 0xffffff) == WORD('2', '2', '0', 0) || (word & 0xffffff) == WORD('2', '2', '6', 0))
		return 1;
	return word == WORD('2', '2', '7', ' ') || word == WORD('2', '2', '9', ' ') || (word & 0xff) == '4' || (word & 0xff) == '5';
}

/* has_control_data reports whether a packet of a control connection has payload and comes from
 * the client or a living leg. */
static __always_inline int has_control_data(const struct work *w, struct entry *e)
{
	return e->ftp && e->conn.state == CONN_OPEN && w->step.in.len && (w->from == CLIENT || (w->from < LEGS && leg_at(&e->conn, w->from)->up));
}

/* own_start returns the sequence number to which the beginning of the server's last rewritten reply would be
 * translated now. It is higher than reply_at, because rewriting the reply has changed the leg's constants. */
static __always_inline __u32 own_start(const struct entry *e, __u32 l) { return e->reply_at[l & 1] + e->grown[l & 1]; }

/* is_for_process reports whether a packet of a control connection must go to the process. Packets
 * that arrive after such a packet also go there, to stay in order. A retransmission that the client
 * has already acknowledged need not be rewritten again. */
static __always_inline int is_for_process(struct __sk_buff *skb, const struct work *w, struct entry *e)
{
	const struct segment *in = &w->step.in;
	struct leg *x = leg_at(&e->conn, w->from);
	__u32 start = in->seq + x->delta, end = start + in->len;

	if (!has_control_data(w, e))
		return 0;
	if (w->from >= LEGS)
		return is_special(skb, w);
	if (!after(end, e->conn.acked) && !after(end, x->data_end))
		return 0;
	return is_special(skb, w) || after(start, x->data_end) || (after(own_start(e, w->from), start) && after(end, own_start(e, w->from)));
}

/* is_late_error reports whether a server that is down sends data while the other server works. Such
 * data are errors of transfers that the plane has reset, so the client must not get them. If the
 * answers differ, the other server cannot continue, and the client needs the error. */
static __always_inline int is_late_error(const struct work *w, struct entry *e, const struct globals *set)
{
	__u32 l = w->from & 1;

	return e->ftp && w->from < LEGS && w->step.in.len && leg_at(&e->conn, l + 1)->up && (e->stateful || !e->conn.differs) &&
	       server_state(set, e->server[l]) == SERVER_DOWN && server_state(set, e->server[!l]) == SERVER_UP;
}

/* send_to_process sends the packet to the process, starting at the IP header. If no process runs, the
 * next process reads it later. */
__noinline int send_to_process(struct __sk_buff *skb, const struct work *w, struct counts *n)
{
	__u32 zero = 0;
	struct copy *c = bpf_map_lookup_elem(&copies, &zero);

	if (!c || !w || !n || w->packet.payload > LONGEST_LINE)
		return TC_ACT_SHOT;
	__u32 len = w->packet.ip_len + w->packet.tcp_len + w->packet.payload;

	__builtin_memset(&c->notice, 0, sizeof(c->notice));
	c->notice.slot = w->slot;
	c->notice.generation = w->generation;
	c->notice.kind = NOTICE_PACKET;
	c->notice.leg = w->from;
	c->notice.len = len;
	len--;
	asm volatile("" : "+r"(len));
	len = (len & (CHUNK - 1)) + 1; /* the compiler must not remove the mask, which the verifier needs */
	if (bpf_skb_load_bytes(skb, w->packet.link, c->data, len))
		return TC_ACT_SHOT;
	if (bpf_ringbuf_output(&events, c, sizeof(c->notice) + len, BPF_RB_FORCE_WAKEUP))
		n->copies_lost++;
	return TC_ACT_SHOT;
}

/* place_returned sets the sequence number of a rewritten packet, so that it follows the sender's
 * previous data. If the process has lengthened a reply, the function changes the leg's constants,
 * so that the server's next data follow the longer reply. */
static __always_inline void place_returned(struct work *w, struct entry *e)
{
	struct segment *in = &w->step.in;
	struct leg *x = leg_at(&e->conn, w->from);

	/* Receivers drop packets with older timestamps (PAWS). */
	in->tsval = later(in->tsval, w->from < LEGS ? x->tsval : e->conn.tsval);
	if (w->from >= LEGS)
		return;
	__u32 end = in->seq + in->len + x->delta;

	if (!after(end, x->data_end))
		return; /* a retransmission, whose number was already set */
	__u32 l = w->from & 1, grown = x->data_end + in->len - end;

	e->reply_at[l] = x->data_end;
	e->reply_len[l] = in->len;
	e->grown[l] = grown;
	x->delta += grown;
}

/* If the process has lengthened a reply, the server's later sequence numbers are shifted. Data
 * before this reply keep their numbers when they are retransmitted, as with nf_conntrack_seqadj. */

/* place_earlier corrects the sequence number of data that the server has sent before its last
 * rewritten reply. */
static __always_inline void place_earlier(struct work *w, const struct entry *e)
{
	struct segment *in = &w->step.in;

	if (e->ftp && w->from < LEGS && !after(in->seq + in->len + e->conn.leg[w->from & 1].delta, own_start(e, w->from)))
		in->seq -= e->grown[w->from & 1];
}

/* as_server_counts corrects an acknowledgement number for a server whose reply was lengthened: data
 * before that reply are translated with other constants than later data. */
static __always_inline __u32 as_server_counts(const struct entry *e, __u32 l, __u32 ack)
{
	__u32 delta = e->conn.leg[l & 1].delta, n = ack + delta;

	if (!after(n, e->reply_at[l & 1]))
		return ack + e->grown[l & 1];
	return later(n, own_start(e, l)) - delta;
}

static __always_inline void acknowledge_earlier(const struct entry *e, struct segment *o, __u32 l)
{
	if (!e->grown[l & 1])
		return;
	o->ack = as_server_counts(e, l, o->ack);
	for (int i = 0; i < 2 * SACK_BLOCKS; i++)
		o->sack[i] = as_server_counts(e, l, o->sack[i]);
}

/* ---- the data connection ---- */

/* is_data reports whether a port belongs to the service's FTP data connections. */
static __always_inline int is_data(const struct service *v, __be16 port)
{
	return v->ftp_port && bpf_ntohs(port) >= v->first_data_port && bpf_ntohs(port) <= v->last_data_port;
}

/* pick_data_legs chooses the legs of a data connection: the ports that the servers of its control
 * connection have named. If a server has named no port, the connection has no leg to it. */
static __always_inline void pick_data_legs(struct work *w)
{
	const struct tuple *t = &w->packet.tuple;
	struct step *s = &w->step;

	w->data_key = (struct data_key){t->src, t->dst, t->dport, 0};
	struct data_port *d = bpf_map_lookup_elem(&data_ports, &w->data_key);

	s->legs = s->spare = w->usable = 0;
	if (!d || after(w->now, d->until))
		return;
	w->data_port[0] = d->port[0];
	w->data_port[1] = d->port[1];
	w->server[0] = d->server[0];
	w->server[1] = d->server[1];
	s->legs = w->usable = !!d->port[0] | !!d->port[1] << 1;
	s->primary = d->primary & 1;
	bpf_map_delete_elem(&data_ports, &w->data_key);
}

#endif
