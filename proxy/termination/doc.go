// Package termination defines the interfaces between the worker, which terminates TLS, SSH and FTP, and its protocol handlers.
//
// Two servers never produce the same ciphertext, so their responses can be compared only as plaintext. For a service with `tls`
// or `ssh`, the worker, an unprivileged child process, therefore accepts the clients and decrypts their traffic. It also
// accepts the clients of a service with `accept_proxy`, because the PROXY header must be read before the data plane chooses a
// server. The packages in this folder are:
//
//	supervisor  starts and watches the workers; it runs in the daemon
//	control     the messages between the supervisor and a worker
//	keys        reads and checks certificates and keys
//	worker      accepts clients, enforces limits, and passes each client to a Handler
//	ticket      (in proxy/dataplane) lets the worker connect through the data plane on behalf of a client
//	loads       each server's number of connections, for load balancing
//	locks       orders the writes of all workers
//	tlsproxy    the Handlers for TLS and for plain TCP
//	sshproxy    the Handler for SSH
//	ftpproxy    the Handler for FTP
//
// docs/design/servers.md describes how the plaintext gets into the data plane.
//
// # The worker and its supervisor
//
// The worker parses untrusted input, so it runs in a sandbox (docs/SECURITY.md), and never opens a file. The supervisor, a part
// of the daemon, passes the worker its keys, listening sockets and shared maps at the start, and later sends the states of the
// servers by gRPC.
//
// Old and new workers accept from the same listening sockets, so no client is refused in between. A hung worker cannot block the
// daemon: decisions about servers never wait for a worker, and `sttcp status` waits for at most a second.
//
// A handshake may compute only while it holds one of a fixed number of permits, called processors, so that a flood of handshakes
// cannot starve the open connections.
//
// # Connections to the servers
//
// With `tls.servers`, the traffic to the servers is encrypted again. The data plane then sends each leg, its connection to one
// server, back to the worker. There a re-encryptor plays the server: it verifies the real server's certificate, and encrypts for
// it. Re-encryptors reach their server by a direct connection through the data plane, which has one fixed server and cannot
// continue on another gateway. The worker's SSH connections to the servers are direct too.
//
// A re-encryptor accepts its leg before it has reached the server, so the data plane cannot see that a new client's server is
// silent. With one leg, the worker therefore relays nothing until the re-encryptor has connected. If the server goes down in that
// time, the worker connects to the data plane once more, and the data plane chooses another server.
//
// A re-encryptor sends its server the client's SNI name and ALPN protocol, together called the hello. After a reload, it asks the
// old worker for the hello through the supervisor.
//
// # After a takeover
//
// When another gateway takes over, a TLS connection cannot continue, because its worker is on the previous gateway. The new
// gateway's data plane still recovers the sequence numbers of such an orphan, to find out whether a server of a stateful service
// has missed data. Then it resets the connection at the servers.
//
// A client that only reads would never notice that its gateway has died, so the new gateway must reset it. For this purpose, each
// client's addresses are replicated to the standbys, also with `ssh` and `tls.servers`
// (proxy/dataplane/datapath/remoteclients.go). takeover/announce/reset.go explains how the reset works without the client's
// sequence numbers.
//
// For FTP, the ports of the latest data connection are replicated too, because a client also waits there.
//
// # A balancer in front
//
// With `accept_proxy`, the worker reads exactly the balancer's PROXY header, and puts the real client's address into the ticket.
package termination
