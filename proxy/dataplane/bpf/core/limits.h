/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The core's timeouts and size limits, and the macros that declare its functions. Times are in milliseconds, sizes in bytes. */
#ifndef CORE_LIMITS_H
#define CORE_LIMITS_H

#include <linux/types.h>
#include <stdbool.h>

#ifdef __bpf__
/* The verifier checks a global function once, instead of once for each caller. */
#define FUNCTION __attribute__((noinline)) int
#define INLINE static __attribute__((always_inline)) inline
#else
#define FUNCTION static int
#define INLINE static inline
#endif

/* The verifier assumes that pointer arguments of a global function may be null. */
#define GIVEN(c, s)                                                                                                              \
	do {                                                                                                                         \
		if (!(c) || !(s))                                                                                                        \
			return 0;                                                                                                            \
	} while (0)

#define REORDERING 15              /* how long a gap at the client is attributed to reordering */
#define FIN_FOLLOWS 20             /* a FIN this soon after a response marks the end of that response */
#define RESET_FOLLOWS 50           /* a program that shuts a socket down and then closes it does both within this time */
#define ACK_TIMEOUT 150            /* how long to wait for a server's ACK before probing the server */
#define PROBE_EVERY 1000           /* probe interval after an unanswered probe */
#define LONG_ROUND_TRIP 300        /* longer than the round trip to nearly any client */
#define PROBE_AGAIN 500            /* probe interval after an answered probe; Linux ignores faster probes */
#define SWS_OVERRIDE 1000          /* how long a sender may wait for a larger window: RFC 9293, 3.8.6.2.1 */
#define LONG_PAUSE 1000            /* shortest client pause after which a server may time out */
#define MIN_IDLE_TIMEOUT 1000      /* minimum value of the idle_timeout key */
#define CLOSING_MESSAGE_AFTER 3000 /* longest silence after which a backup's last bytes count as the rest of a response */
#define CLOSE_DELAY 3000           /* how long a primary's FIN waits for the comparison with a longer response */
#define LONG_HANDSHAKE 4000        /* longer than a handshake waits for a silent second server (is_too_late) */
#define FIN_REPEATS 7000           /* within this time, a nearby server retransmits a lost FIN five times */
#define DAEMON_RESTART 10000       /* how long to wait for a restarting daemon */
#define ROUTES_SETTLE 120000       /* how long client data may still reach the previous gateway (maximum RTO) */
#define PRIMARY_OUTAGE 120000      /* how long to wait for a silent primary while another server is up */
#define MSL 120000                 /* maximum segment lifetime: no segment is delayed for longer (RFC 9293, 3.4.2) */
#define OUTAGE 900000              /* how long to wait for silent servers while none is up; matches Linux's tcp_retries2 */

#define GAPS 8           /* maximum number of gaps in a stream; each takes 24 bytes per connection */
#define KEEP_ALIVES 8    /* unanswered keep-alives after which a client is considered dead */
#define IDLE_PROBES 3    /* probes after which an idle leg counts as silent; the last may be in flight */
#define DUP_THRESH 3     /* segments after a gap that make a sender retransmit: RFC 6675, 2 */
#define CLOCK_MARGIN 200 /* ticks by which the timestamps that the client sees jump ahead at a failover */

#define LINE_END 8               /* the longest write that counts as a line end, or as a last word such as QUIT */
#define DEFAULT_MSS 536          /* assumed if a SYN has no MSS option: RFC 9293, 3.7.1 */
#define MAX_OPTIONS 40           /* maximum size of TCP options, by which a full segment can fall short of the MSS */
#define MAX_HEADER 128           /* longer than any PROXY header that the gateway sends */
#define MAX_FLIGHT (4 << 20)     /* unacknowledged bytes that the previous gateway may have sent */
#define DOWNLOAD (128 << 10)     /* a longer response counts as a download */
#define LONG_DOWNLOAD (1 << 20)  /* from this length, the FIN that ends a response without a length waits for the daemon (H5) */
#define HEAD (16 << 10)          /* the first bytes of each request and response, which are copied to the daemon */
#define SHORT_HEAD 1024          /* replaces HEAD when the rate limit for copies is reached */
#define MASK_CONTEXT 2048        /* bytes before a difference at which masked text may begin */
#define JOIN_WINDOW (512 << 10)  /* bytes that a joining server may send ahead of the daemon */
#define JOIN_DISTANCE (64 << 20) /* minimum distance between the sequence numbers of a new leg and its predecessor */
#define NEAR (32 << 10)          /* a number this far behind still passes a firewall that tracks windows */
#define FAR (1 << 30)            /* sequence numbers can be compared safely up to this distance */
#define BASE_STEP (FAR / 4)      /* step by which the base of a long stream advances: see first_request() */

#endif
