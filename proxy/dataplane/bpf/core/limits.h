/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The core's times and sizes, and how it declares functions. Times are in ms, sizes in bytes. */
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

#define REORDERING 15              /* for so long, a gap at the client may be a packet that is only late */
#define FIN_FOLLOWS 20             /* a FIN that comes so soon after a response is the end of that response */
#define ACK_TIMEOUT 150            /* wait for a server's acknowledgement before the data plane probes the server */
#define PROBE_EVERY 1000           /* between two probes if the first one was not answered */
#define LONG_ROUND_TRIP 300        /* longer than the round trip to nearly any client */
#define PROBE_AGAIN 500            /* between two probes if the first one was answered; Linux ignores earlier ones */
#define SWS_OVERRIDE 1000          /* longest wait of a sender for a larger window: RFC 9293, 3.8.6.2.1 */
#define LONG_PAUSE 1000            /* the shortest pause of a client after which a server may give it up */
#define MIN_IDLE_TIMEOUT 1000      /* the lowest value of the key idle_timeout */
#define CLOSING_MESSAGE_AFTER 3000 /* longest silence after which a backup's last bytes count as the rest of a response */
#define CLOSE_DELAY 3000           /* longest wait of a primary's FIN for the comparison with a longer response */
#define LONG_HANDSHAKE 4000        /* longer than a handshake waits for a silent second server (is_too_late) */
#define FIN_REPEATS 7000           /* within this time, a nearby server retransmits a lost FIN five times */
#define DAEMON_RESTART 10000       /* longest wait for a restarting daemon */
#define ROUTES_SETTLE 120000       /* after a takeover, client data may still pass the former gateway (maximum RTO) */
#define PRIMARY_OUTAGE 120000      /* how long a silent primary is awaited while another server is up */
#define MSL 120000                 /* maximum segment lifetime: no segment is delayed for longer (RFC 9293, 3.4.2) */
#define OUTAGE 900000 /* how long silent servers are awaited while none is up; Linux retransmits as long (tcp_retries2) */

#define GAPS 8           /* that a stream can have at a time; each costs a connection 24 bytes */
#define KEEP_ALIVES 8    /* unanswered keep-alives after which a client has vanished */
#define IDLE_PROBES 3    /* probes of an idle leg, of which the last may be in flight, after which its server is silent */
#define DUP_THRESH 3     /* segments after a gap that make a sender retransmit: RFC 6675, 2 */
#define CLOCK_MARGIN 200 /* ticks by which the timestamps that the client sees jump ahead at a failover */

#define DEFAULT_MSS 536          /* of a SYN without this option: RFC 9293, 3.7.1 */
#define MAX_OPTIONS 40           /* of a TCP header; they make a full segment shorter than the MSS */
#define MAX_HEADER 128           /* longer than any PROXY header of the gateway */
#define MAX_FLIGHT (4 << 20)     /* unacknowledged bytes that the former gateway may have sent */
#define DOWNLOAD (128 << 10)     /* a longer response counts as a download */
#define LONG_DOWNLOAD (1 << 20)  /* from this length, the FIN that ends a response without a length waits for the daemon (H5) */
#define HEAD (16 << 10)          /* the first bytes of each request and response, which are copied to the daemon */
#define SHORT_HEAD 1024          /* replaces HEAD when the rate limit for copies is reached */
#define MASK_CONTEXT 2048        /* bytes before a difference at which masked text may begin */
#define JOIN_WINDOW (512 << 10)  /* bytes that a joining server may send ahead of the daemon */
#define JOIN_DISTANCE (64 << 20) /* least distance between the sequence numbers of a new leg and the former leg */
#define NEAR (32 << 10)          /* a number may be this far behind, and still pass a firewall that tracks windows */
#define FAR (1 << 30)            /* sequence numbers can be compared safely up to this distance */
#define BASE_STEP (FAR / 4)      /* by so much, the base of a long stream advances at a time: see first_request() */

#endif
