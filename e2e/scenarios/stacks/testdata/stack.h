/* What lwip.c and slirp.c share. Each program runs a TCP stack on eth0, and relays its connections to or from the host's
 * loopback interface. So any program can be a server or a client with that stack.
 *
 *   PROGRAM ADDRESS serve PORT...    leads from ADDRESS:PORT to 127.0.0.1:PORT, and refuses connections while that port does
 *   PROGRAM ADDRESS PEER PORT...     leads from 127.0.0.1:PORT to PEER:PORT
 *
 * All peers must be in the /24 network of ADDRESS, and their frames must have no offloads. */
#pragma once

#include <arpa/inet.h>
#include <err.h>
#include <linux/if_ether.h>
#include <net/if.h>
#include <netpacket/packet.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define NETMASK 0xffffff00
#define MAX_PORTS 8
#define MAX_CONNECTIONS 256
#define POLL_MS 100

/* Offsets in an Ethernet frame with IPv4, without IP options. */
enum { AT_ETHER_TYPE = 12, AT_DESTINATION = 30, AT_TCP_FLAGS = 47 };

static struct {
	struct in_addr address, peer;
	bool serves;
	int ports[MAX_PORTS], port_count;
	int wire; /* a packet socket on eth0 */
} host;

/* set_up_host fills `host` from the program's arguments. */
static void set_up_host(int argc, char **argv)
{
	host.port_count = argc - 3;
	if (host.port_count < 1 || host.port_count > MAX_PORTS)
		errx(2, "usage: ADDRESS serve|PEER PORT...");
	host.address.s_addr = inet_addr(argv[1]);
	host.serves = !strcmp(argv[2], "serve");
	host.peer.s_addr = inet_addr(argv[2]);
	for (int i = 0; i < host.port_count; i++)
		host.ports[i] = atoi(argv[3 + i]);

	struct sockaddr_ll eth0 = {.sll_family = AF_PACKET, .sll_protocol = htons(ETH_P_ALL), .sll_ifindex = if_nametoindex("eth0")};
	int buffer = 8 << 20;
	host.wire = socket(AF_PACKET, SOCK_RAW, 0);
	if (bind(host.wire, (struct sockaddr *)&eth0, sizeof eth0))
		err(1, "open a packet socket on eth0");
	if (setsockopt(host.wire, SOL_SOCKET, SO_RCVBUFFORCE, &buffer, sizeof buffer))
		err(1, "enlarge the packet socket's buffer");
	signal(SIGPIPE, SIG_IGN);
}

/* is_for_host rejects IPv6, and the frames for other hosts that a switch floods. */
static bool is_for_host(const uint8_t *frame)
{
	int type = frame[AT_ETHER_TYPE] << 8 | frame[AT_ETHER_TYPE + 1];
	if (type == ETH_P_IP)
		return !memcmp(frame + AT_DESTINATION, &host.address, sizeof host.address);
	return type == ETH_P_ARP;
}

/* receive_frames passes the frames that have arrived to the stack. */
static void receive_frames(void (*input)(const uint8_t *frame, int length))
{
	uint8_t frame[ETH_FRAME_LEN] = {0};
	int length;
	while ((length = recv(host.wire, frame, sizeof frame, MSG_DONTWAIT)) > 0)
		if (is_for_host(frame))
			input(frame, length);
}

/* send_frame ignores errors, because a broken or lossy cable drops frames. */
static void send_frame(const void *frame, int length) { send(host.wire, frame, length, 0); }
