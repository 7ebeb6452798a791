/* lwIP, the TCP of many embedded devices. stack.h describes the program. A thread of the library runs the timers, and the
 * main thread holds the library's lock except while it polls. */
#include "stack.h"

#include <errno.h>
#include <lwip/etharp.h>
#include <lwip/prot/tcp.h>
#include <lwip/tcp.h>
#include <lwip/tcpip.h>
#include <netif/ethernet.h>

#define CHUNK 32768 /* bytes; lwIP's lengths have 16 bits */

/* A relay joins a connection of lwIP with a socket to a program of this host. */
static struct relay {
	struct tcp_pcb *pcb; /* NULL: the relay is free */
	int fd;
	bool peer_ended, program_ended;
	int length;
	char received[TCP_WND]; /* what the program has not taken yet */
} relays[MAX_CONNECTIONS];

static struct netif interface;
static struct tcp_pcb *listeners[MAX_PORTS];

static struct sockaddr_in loopback(int port)
{
	return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

/* dial_program returns a socket, or -1 if no program listens on the port. */
static int dial_program(int port)
{
	struct sockaddr_in to = loopback(port);
	int fd = socket(AF_INET, SOCK_STREAM, 0);
	if (!connect(fd, (struct sockaddr *)&to, sizeof to))
		return fd;
	close(fd);
	return -1;
}

static void free_relay(struct relay *r)
{
	close(r->fd);
	r->pcb = NULL;
}

/* on_error passes a reset on to the program. lwIP has freed the connection. */
static void on_error(void *relay, err_t error)
{
	struct relay *r = relay;
	struct linger reset = {.l_onoff = error != ERR_CLSD};
	setsockopt(r->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
	free_relay(r);
}

static err_t on_data(void *relay, struct tcp_pcb *pcb, struct pbuf *data, err_t error)
{
	struct relay *r = relay;
	if (!data) {
		r->peer_ended = true;
		return ERR_OK;
	}
	r->length += pbuf_copy_partial(data, r->received + r->length, data->tot_len, 0);
	pbuf_free(data);
	return ERR_OK;
}

static void add_relay(struct tcp_pcb *pcb, int fd)
{
	for (struct relay *r = relays; r < relays + MAX_CONNECTIONS; r++) {
		if (r->pcb)
			continue;
		*r = (struct relay){.pcb = pcb, .fd = fd};
		tcp_arg(pcb, r);
		tcp_recv(pcb, on_data);
		tcp_err(pcb, on_error);
		tcp_nagle_disable(pcb);
		return;
	}
	errx(1, "too many connections");
}

static err_t on_accept(void *unused, struct tcp_pcb *pcb, err_t error)
{
	if (error)
		return error;
	int fd = dial_program(pcb->local_port);
	if (fd < 0)
		return ERR_CONN;
	add_relay(pcb, fd);
	return ERR_OK;
}

static struct tcp_pcb *listen_for_peers(int port)
{
	struct tcp_pcb *pcb = tcp_new();
	ip_set_option(pcb, SOF_REUSEADDR);
	if (tcp_bind(pcb, IP4_ADDR_ANY, port))
		errx(1, "bind lwIP to port %d", port);
	pcb = tcp_listen(pcb);
	tcp_accept(pcb, on_accept);
	return pcb;
}

/* follow_programs makes lwIP listen only where a program does, so that the health checks of a killed program fail. */
static void follow_programs(void)
{
	for (int i = 0; i < host.port_count; i++) {
		int fd = dial_program(host.ports[i]);
		if (fd >= 0) {
			close(fd);
			if (!listeners[i])
				listeners[i] = listen_for_peers(host.ports[i]);
		} else if (listeners[i]) {
			tcp_close(listeners[i]);
			listeners[i] = NULL;
		}
	}
}

static int listen_for_programs(int port)
{
	struct sockaddr_in at = loopback(port);
	int fd = socket(AF_INET, SOCK_STREAM, 0);
	if (bind(fd, (struct sockaddr *)&at, sizeof at) || listen(fd, MAX_CONNECTIONS))
		err(1, "listen on port %d", port);
	return fd;
}

static void dial_peer(int fd, int port)
{
	ip_addr_t peer = IPADDR4_INIT(host.peer.s_addr);
	struct tcp_pcb *pcb = tcp_new();
	add_relay(pcb, fd);
	if (tcp_connect(pcb, &peer, port, NULL))
		tcp_abort(pcb);
}

/* room_of returns how many bytes of the program lwIP would take now. */
static int room_of(const struct relay *r)
{
	if (r->pcb->state < ESTABLISHED || r->program_ended)
		return 0;
	if (tcp_sndqueuelen(r->pcb) >= TCP_SND_QUEUELEN / 2)
		return 0;
	return LWIP_MIN(tcp_sndbuf(r->pcb), CHUNK);
}

/* write_to_program returns false if the program has reset the connection. */
static bool write_to_program(struct relay *r)
{
	while (r->length) {
		int n = send(r->fd, r->received, LWIP_MIN(r->length, CHUNK), MSG_DONTWAIT);
		if (n < 0)
			return errno == EAGAIN;
		r->length -= n;
		memmove(r->received, r->received + n, r->length);
		tcp_recved(r->pcb, n);
	}
	if (r->peer_ended)
		shutdown(r->fd, SHUT_WR);
	return true;
}

/* read_from_program returns false if the program has reset the connection. */
static bool read_from_program(struct relay *r)
{
	char data[CHUNK];
	if (!room_of(r))
		return true;
	int n = recv(r->fd, data, room_of(r), MSG_DONTWAIT);
	if (n < 0)
		return errno == EAGAIN;
	r->program_ended = n == 0;
	if (r->program_ended)
		tcp_shutdown(r->pcb, false, true);
	else if (tcp_write(r->pcb, data, n, TCP_WRITE_FLAG_COPY))
		errx(1, "lwIP refuses data for which it has room");
	tcp_output(r->pcb);
	return true;
}

static void run_relay(struct relay *r)
{
	if (!write_to_program(r) || !read_from_program(r)) {
		tcp_abort(r->pcb); /* calls on_error */
		return;
	}
	if (r->peer_ended && r->program_ended && !r->length) {
		tcp_recv(r->pcb, NULL);
		tcp_err(r->pcb, NULL);
		free_relay(r);
	}
}

/* awaited_by returns the relay's entry for poll. */
static struct pollfd awaited_by(const struct relay *r)
{
	short events = 0;
	if (r->pcb && room_of(r))
		events |= POLLIN;
	if (r->pcb && r->length)
		events |= POLLOUT;
	return (struct pollfd){.fd = events ? r->fd : -1, .events = events};
}

static void input(const uint8_t *frame, int length)
{
	bool may_be_syn = length > AT_TCP_FLAGS && frame[AT_TCP_FLAGS] & TCP_SYN;
	if (host.serves && may_be_syn)
		follow_programs();
	struct pbuf *copy = pbuf_alloc(PBUF_RAW, length, PBUF_RAM);
	pbuf_take(copy, frame, length);
	ethernet_input(copy, &interface);
}

static err_t output(struct netif *unused, struct pbuf *parts)
{
	uint8_t frame[ETH_FRAME_LEN];
	send_frame(frame, pbuf_copy_partial(parts, frame, sizeof frame, 0));
	return ERR_OK;
}

static err_t set_up_interface(struct netif *n)
{
	n->output = etharp_output;
	n->linkoutput = output;
	n->mtu = ETH_DATA_LEN;
	n->flags = NETIF_FLAG_BROADCAST | NETIF_FLAG_ETHARP | NETIF_FLAG_LINK_UP;
	n->hwaddr_len = ETH_ALEN;
	n->hwaddr[0] = 2; /* a locally administered MAC address, which ends with the IP address */
	memcpy(n->hwaddr + 2, &host.address, sizeof host.address);
	return ERR_OK;
}

int main(int argc, char **argv)
{
	set_up_host(argc, argv);
	tcpip_init(NULL, NULL);
	LOCK_TCPIP_CORE();
	ip4_addr_t address = {host.address.s_addr}, netmask = {htonl(NETMASK)};
	netif_add(&interface, &address, &netmask, NULL, NULL, set_up_interface, ethernet_input);
	netif_set_up(&interface);

	struct pollfd polled[1 + MAX_CONNECTIONS + MAX_PORTS] = {{.fd = host.wire, .events = POLLIN}};
	struct pollfd *sockets = polled + 1, *ports = sockets + MAX_CONNECTIONS;
	int port_count = host.serves ? 0 : host.port_count;
	for (int i = 0; i < port_count; i++)
		ports[i] = (struct pollfd){.fd = listen_for_programs(host.ports[i]), .events = POLLIN};
	for (;;) {
		for (int i = 0; i < MAX_CONNECTIONS; i++)
			sockets[i] = awaited_by(&relays[i]);
		UNLOCK_TCPIP_CORE();
		poll(polled, 1 + MAX_CONNECTIONS + port_count, POLL_MS);
		LOCK_TCPIP_CORE();
		receive_frames(input);
		for (int i = 0; i < MAX_CONNECTIONS; i++)
			if (relays[i].pcb)
				run_relay(&relays[i]);
		for (int i = 0; i < port_count; i++)
			if (ports[i].revents)
				dial_peer(accept(ports[i].fd, NULL, NULL), host.ports[i]);
	}
}
