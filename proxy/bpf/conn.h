/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The state of a connection, and the input and output of decide().
 *
 * A connection has three ends: the client and two legs. A leg is the connection between the gateway
 * and one server. decide() (decide.h) takes a packet and the connection, updates the connection,
 * and returns the segments to send to each end. It reads no clock, map or packet memory. plane.c
 * sends the segments; e2e/model calls decide() with simulated endpoints.
 *
 * Sequence numbers in struct conn are those that the client sees. Each leg has constants that translate
 * the server's numbers. Times are in milliseconds, and wrap around after 49 days. Integers are in host byte
 * order. Add new fields at the end of a struct, because a new program reuses the maps of the old one. */
#ifndef CONN_H
#define CONN_H

#include <linux/types.h>

/* The ends of a connection. CONTROL is the gateway's process, which sends events. */
enum { LEG0, LEG1, CLIENT, CONTROL };
#define LEGS 2
#define ENDS 3

enum { TCP_FIN = 1, TCP_SYN = 2, TCP_RST = 4, TCP_PSH = 8, TCP_ACK = 16, TCP_URG = 32, TCP_ECE = 64, TCP_CWR = 128 };

/* TCP options that the plane forwards. It removes all others. */
enum { OPT_TS = 1, OPT_SACK_OK = 2, OPT_WSCALE = 4, OPT_MSS = 8 };
#define SACK_BLOCKS 4

/* The process compares the first COMPARED bytes of each answer. Later bytes count as equal. */
#define COMPARED (16 << 10)

#define LONG_OPENING 255

/* The TCP header of a packet, and the length of its payload. */
struct segment {
	__u32 seq, ack;
	__u32 len;                   /* length of the payload in bytes; segments to send have the payload of `in`, or none */
	__u32 tsval, tsecr;          /* valid if options contains OPT_TS */
	__u32 sack[2 * SACK_BLOCKS]; /* left and right edge of each block */
	__u16 window;                /* value of the header field, before scaling */
	__u16 mss;                   /* valid if options contains OPT_MSS */
	__u8 wscale;                 /* valid if options contains OPT_WSCALE */
	__u8 flags;                  /* bits TCP_FIN, TCP_SYN and so on */
	__u8 options;                /* the TCP options that the segment has (bits OPT_*) */
	__u8 sacks;                  /* number of SACK blocks, at most SACK_BLOCKS */
};

/* Values of leg.behind. BEHIND: the other server has acknowledged or answered more than this one.
 * BEHIND_REPEATED: since then, the client has retransmitted data that this server lacks. */
enum { BEHIND = 1, BEHIND_REPEATED };

/* One server's side of a connection. */
struct leg {
	__u32 delta;      /* sequence number that the client sees = server's sequence number + delta */
	__u32 snd_nxt;    /* sequence number after the last byte or FIN that the server has sent */
	__u32 data_end;   /* sequence number after the server's last data byte; while answers are compared, only up to the first gap */
	__u32 ahead, ahead_end; /* range of data that the plane has received after a gap; empty if both numbers are equal */
	__u32 fin;        /* sequence number after the server's FIN; valid if ended */
	__u32 rcv_nxt;    /* highest acknowledgement number of the server */
	__u32 rcv_edge;   /* right edge of the server's receive window */
	__u32 acked;      /* highest acknowledgement number sent to the server */
	__u32 tsval;      /* highest timestamp (TSval) that the server has sent */
	__u32 ts_offset;  /* timestamp that the client sees = tsval + ts_offset */
	__u32 sack[2 * SACK_BLOCKS]; /* SACK blocks of the server's last packet */
	__u32 received_at; /* time of the server's last packet */
	__u32 data_at;    /* time of the server's last new data */
	__u32 ended_at;   /* time when the server's first FIN arrived */
	__u32 probed_at;  /* time when the plane last probed the server */
	__u32 waited_at;  /* time since which the plane expects a packet of this server; valid if waited */
	__u32 behind_at;  /* time since which the server is behind; valid if behind */
	__u16 window, mss; /* both from the server's SYN-ACK */
	__u8 up;          /* 1 while the plane forwards packets to the server */
	__u8 answered;    /* number of SYN-ACKs, a second apart, at most 3; after a takeover: 1 if the server's numbers are known */
	__u8 ended;       /* the server has sent a FIN */
	__u8 waited;      /* the plane expects a packet of this server */
	__u8 behind;      /* BEHIND or BEHIND_REPEATED; 0: the server is not behind */
	__u8 probes;      /* number of unanswered probes, sent a second apart */
	__u8 wscale;      /* window scale of the server's segments */
	__u8 options;     /* TCP options in the server's SYN-ACK (bits OPT_*) */
	__u8 sacks;       /* number of blocks in sack */
	__u8 reset;       /* the server has refused the connection or, on a stateful service or after a takeover, reset it */
	__u8 stands;      /* stateful service: the server works, so its FIN or RST also ends the client's connection */
	__u8 gone;        /* the plane must not use this leg, because the server is stale or in maintenance */
};

enum { CONN_NEW, CONN_OPENING, CONN_OPEN, CONN_FINISHED, CONN_CLOSED, CONN_RESUMING };

/* How the answers of the two servers differ. */
enum {
	DIFFERS_HERE = 1,   /* the servers' current answers differ */
	DIFFERS_LENGTH = 2, /* earlier answers had different lengths, so the backup's position in the answer is only an estimate */
};

/* A connection. CONN_FINISHED: both directions have ended, but the plane still translates late
 * packets. CONN_CLOSED: the connection was reset or refused. In both states a new SYN may reuse the
 * entry. CONN_RESUMING: the connection was taken over from another gateway, and only its constants
 * are known (resume.h). */
struct conn {
	struct leg leg[LEGS];
	__u32 iss;        /* initial sequence number of the client */
	__u32 irs;        /* initial sequence number of the server, as the client sees it */
	__u32 snd_nxt;    /* sequence number after the last byte or FIN that the client has sent */
	__u32 fin;        /* sequence number after the client's FIN; valid if ended */
	__u32 acked;      /* highest acknowledgement number of the client */
	__u32 rcv_edge;   /* highest right edge that the client's window has had */
	__u32 max_window; /* largest window that the client has offered, in bytes */
	__u32 tsval;      /* highest timestamp (TSval) that the client has sent */
	__u32 sent_ack;   /* highest acknowledgement number sent to the client */
	__u32 sent_edge;  /* highest right edge of a window sent to the client */
	__u32 sent_window; /* largest window sent to the client, in bytes */
	__u32 sent_sack;  /* highest right edge of a SACK block sent to the client */
	__u32 sent_end;   /* sequence number after the last byte or FIN sent to the client */
	__u32 fin_seq;    /* sequence number after the FIN that the plane sends to the client; valid if fin_sent */
	__u32 clock;      /* highest timestamp (TSval) sent to the client */
	__u32 opened_at;  /* time of the client's SYN; after a takeover: of the first packet */
	__u32 request_at; /* time of the client's last new data */
	__u32 answer;     /* sequence number at which the servers' current answer begins */
	__u32 alike;      /* the answers of both servers are known to be equal up to this number */
	__u32 unlike;     /* first sequence number at which the answers differ; valid if differs */
	__u32 splice;     /* if spliced: the client may have the former primary's answer up to this number */
	__u32 spliced_at; /* time of the new primary's first data; valid if spliced is 2 */
	__u8 state;       /* CONN_OPENING, CONN_OPEN and so on */
	__u8 primary;     /* the leg whose packets the client gets */
	__u8 options;     /* TCP options that the client and all legs use (bits OPT_*) */
	__u8 wscale;      /* window scale of segments to the client */
	__u8 client_wscale; /* window scale of the client's segments */
	__u8 ended;       /* the client has sent a FIN */
	__u8 fin_sent;    /* the plane has decided to close the connection to the client by a FIN */
	__u8 differs;     /* how the answers differ (bits DIFFERS_*); 0: no difference is known */
	__u8 spliced;     /* 1: the primary has changed after the client got a part of the answer; 2: and the new one has sent data since */
	__u8 compared;    /* the process gets copies of the current answer, up to COMPARED bytes */
	__u8 changes;     /* how often the primary has changed, at most 255 */
	__u8 spare;       /* bit l: if the other leg cannot connect, leg l replaces it */
	__u8 resumed;     /* 1: taken over from another gateway; 2: and a new answer has begun since then */
	__u8 estimated;   /* the plane has accepted no packet of the client since a takeover, so acked and rcv_edge are estimates */
	__u8 other_end;   /* the backup's last answer was longer than the primary's */
	__u8 opening;     /* number of bytes that the client sent before the first answer, at most LONG_OPENING */
	__u32 edge;       /* current right edge of the client's receive window */
	__u32 sent_now;   /* right edge of the last window sent to the client */
};

/* Events that the process sends about a connection (step.from is CONTROL). */
enum {
	EVENT_NONE,
	EVENT_PORT_OPEN,    /* the server of step.leg accepts new connections, so it has ended this one on purpose */
	EVENT_PORT_REFUSES, /* the server of step.leg refuses new connections, so its program has exited */
	EVENT_ALIKE,        /* both servers' answers are equal up to in.seq */
	EVENT_UNLIKE,       /* the servers' answers differ at in.seq */
	EVENT_RECHECK,      /* the plane must decide again, because for example a server has gone down */
	EVENT_KILL,         /* reset the client and both servers */
	EVENT_FAILS,        /* the server of step.leg reports an error, but the other one does not */
	EVENT_UNREACHABLE,  /* send the client an ICMP error, because a server is unreachable (icmp.h) */
};

/* Input and output of one call of decide(). */
struct step {
	struct segment in;
	__u32 now;     /* current time in ms */
	__u32 lag_limit; /* ms that a server may be behind the other one before its leg is dropped */
	__u8 from;     /* the end that has sent the packet: LEG0, LEG1, CLIENT or CONTROL */
	__u8 event;    /* if from is CONTROL: the event that the process has sent (EVENT_*) */
	__u8 leg;      /* the leg that the event concerns */
	__u8 down;     /* bit l: the server of leg l is down, drained or out (SERVER_* in table.h) */
	__u8 primary;  /* for a new connection: leg of the primary */
	__u8 legs;     /* for a new connection, bit l: it has leg l */
	__u8 spare;    /* for a new connection with one leg, bit l: leg l may replace that leg */
	__u8 unlike_service; /* earlier answers of this service differed */
	__u8 process;  /* the process is running, so it compares answers and checks ports */
	__u8 budget;   /* the rate limit permits that another answer is copied to the process */
	__u8 stateful; /* the service is stateful (stateful.h) */
	__u8 active;   /* the leg whose answers the client may get; NOBODY: none */
	__u8 frozen;   /* the plane must not forward new data of the client */
	__u8 gone;     /* bit l: the plane must drop leg l, because its server is stale or in maintenance */

	struct segment out[ENDS]; /* segment for each end, with the sequence numbers that this end uses */
	__u32 copy_seq; /* if copy: sequence number of the first payload byte, as the client sees it */
	__u8 send;     /* bit i: out[i] is sent */
	__u8 twice;    /* bit i: first send out[i] with a sequence number that is far too old, as a probe */
	__u8 copy;     /* copy the payload to the process, which compares the answers */
	__u8 check;    /* bit l: the process must check whether leg l's server accepts connections */
	__u8 drop;     /* DROP_*: why the packet leads to no reply and is not forwarded; DROP_NONE if that is normal */
	__u8 lost;     /* bit l: leg l is lost; a stateful service's client then waits for a decision of the process */
	__u8 why[LEGS]; /* LOST_*: why each leg is lost */

	__u8 pass;     /* internal to decide(): send the payload to the client */
	__u8 reply;    /* internal: send the client a packet even if it contains nothing new */
	__u8 fin;      /* internal: send the client a FIN */
	__u8 probe;    /* internal: give the packet to the client an old sequence number, as a probe */
};

#define NOBODY 255

/* The reasons why a leg is lost. */
enum {
	LOST_SILENT = 1, /* the server does not reply, but the other one does; or it is not up (step.down) */
	LOST_LAGS,       /* the server has been behind for longer than lag_limit */
	LOST_REFUSED,    /* the server has refused the connection */
	LOST_ENDED,      /* the server has closed the connection, but the other one has not */
	LOST_RESET,      /* the server has reset the connection */
	LOST_MISSED,     /* as LOST_RESET, and the other server has received more data of the client */
	LOST_DIFFERS,    /* its answers differ from those of the other server */
};

/* Why a packet was dropped. proxy/datapath has the names for the metrics. */
enum {
	DROP_NONE,
	DROP_OUT_OF_WINDOW,  /* sequence or acknowledgement number that the endpoint would not accept */
	DROP_CLOSED,         /* the connection was reset or refused before */
	DROP_UNKNOWN,        /* the packet belongs to no connection */
	DROP_OPENING,        /* the handshake is not complete, and this packet is not part of it */
	DROP_HELD,           /* a takeover or a comparison has not ended, or the packet's server is not active */
	DROP_MALFORMED,
	DROP_TABLE_FULL,
	DROP_NOT_ADMITTED,   /* the host's firewall has not accepted the SYN */
	DROP_NO_SERVER,
	DROP_LOCKED,         /* another CPU has held the connection's lock for too long */
	DROP_NO_ROUTE,
	DROP_EXPIRED,        /* TTL or hop limit is 0 */
	DROPS,
};

#endif
