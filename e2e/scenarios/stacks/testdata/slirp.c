/* The TCP of 4.4BSD, as libslirp has it. stack.h describes the program. The library itself relays the connections. */
#include "stack.h"

#include <slirp/libslirp.h>
#include <time.h>

static Slirp *slirp;
static struct pollfd polled[MAX_CONNECTIONS];
static int polled_count;

static const struct {
	int slirp, poll;
} events[] = {{SLIRP_POLL_IN, POLLIN}, {SLIRP_POLL_OUT, POLLOUT}, {SLIRP_POLL_ERR, POLLERR}, {SLIRP_POLL_HUP, POLLHUP}};
#define EVENT_COUNT (sizeof events / sizeof *events)

/* add_polled adds a socket to the next poll, and returns its index. */
static int add_polled(int fd, int wanted, void *unused)
{
	if (polled_count == MAX_CONNECTIONS)
		errx(1, "too many connections");
	polled[polled_count] = (struct pollfd){.fd = fd};
	for (size_t i = 0; i < EVENT_COUNT; i++)
		if (wanted & events[i].slirp)
			polled[polled_count].events |= events[i].poll;
	return polled_count++;
}

static int events_of(int index, void *unused)
{
	int found = 0;
	for (size_t i = 0; i < EVENT_COUNT; i++)
		if (polled[index].revents & events[i].poll)
			found |= events[i].slirp;
	return found;
}

static void input(const uint8_t *frame, int length) { slirp_input(slirp, frame, length); }

static ssize_t output(const void *frame, size_t length, void *unused)
{
	send_frame(frame, length);
	return length;
}

static int64_t nanoseconds(void *unused)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static void log_error(const char *message, void *unused) { warnx("%s", message); }

/* The main loop asks for all sockets before each poll, so it needs no notice of changes. */
static void ignore_socket(int fd, void *unused) {}
static void ignore_notice(void *unused) {}

static const SlirpCb callbacks = {
	.send_packet = output,
	.guest_error = log_error,
	.clock_get_ns = nanoseconds,
	.register_poll_fd = ignore_socket,
	.unregister_poll_fd = ignore_socket,
	.notify = ignore_notice,
};

static void listen_for_programs(void)
{
	struct in_addr loopback = {htonl(INADDR_LOOPBACK)};
	for (int i = 0; i < host.port_count; i++)
		if (slirp_add_hostfwd(slirp, false, loopback, host.ports[i], host.peer, host.ports[i]))
			err(1, "listen on port %d", host.ports[i]);
}

int main(int argc, char **argv)
{
	set_up_host(argc, argv);
	SlirpConfig config = {
		.version = 1,
		.in_enabled = true,
		.vnetwork = {host.address.s_addr & htonl(NETMASK)},
		.vnetmask = {htonl(NETMASK)},
		.vhost = host.address,
	};
	slirp = slirp_new(&config, &callbacks, NULL);
	if (!host.serves)
		listen_for_programs();
	for (;;) {
		uint32_t timeout = POLL_MS;
		polled_count = 0;
		add_polled(host.wire, SLIRP_POLL_IN, NULL);
		slirp_pollfds_fill(slirp, &timeout, add_polled, NULL);
		bool failed = poll(polled, polled_count, timeout) < 0;
		slirp_pollfds_poll(slirp, failed, events_of, NULL);
		receive_frames(input);
	}
}
