package health

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/servers"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
	"sttcp/takeover/handshake"
	"sttcp/takeover/listen"
)

// This file contains the watch: an unbroken chain of idle connections to a stateful program, which proves that the program has
// not restarted. Many servers close idle connections, so the chain has two connections of different ages:
//
//	A |-----------x
//	B |-----x
//	C       |-----------x
//	D             |-----------x
//
// An open connection alone is not a sign of life, because a child process can keep it open after the program dies, for example
// during a Redis snapshot. A new connection would then lead to the next process. The watch therefore opens a connection only
// after the program has closed one of the two connections and kept the other, either at its idle timeout (A, C) or in response
// to the watch's FIN (B).

const (
	keepAliveEvery = time.Second
	// greetingTime is how long a program may take to greet a new connection.
	greetingTime = 800 * time.Millisecond
	// overlap is how long an older connection must outlive the handshake of a new connection to prove that both belong to the same
	// process. It covers the retransmission of a crashed program's FIN.
	overlap = 300 * time.Millisecond
	// finTimeout is how long a program may take to respond to a FIN before it is considered unwatched. The resync unit waits for
	// longer than this before it overwrites a server.
	finTimeout = 600 * time.Millisecond
	// redialAfter is the pause after a failed attempt to connect. After each chain that lasted less than shortChain, the pause
	// doubles, up to maxWatchPause.
	redialAfter, shortChain, maxWatchPause = 250 * time.Millisecond, 2 * time.Second, time.Minute
)

// Until the server has closed a connection, the gap between the chain's two connections doubles from firstGap up to lastGap. A
// server that closes idle connections in periodic sweeps needs a gap longer than its period: Redis sweeps every second, and
// Node.js every 30 s. However, each connection may start a process, and closing it may upset an old server. If the health
// checks leave the program alone, the only gaps are quietGap and lastGap.
const firstGap, quietGap, lastGap = 600 * time.Millisecond, 1200 * time.Millisecond, 75 * time.Second

var keepAlives = net.KeepAliveConfig{Enable: true, Idle: keepAliveEvery, Interval: keepAliveEvery, Count: 100}

// sentinelConnChain contains the open connections that are known to lead to one process, oldest first. The zero value is an
// empty chain.
type sentinelConnChain struct {
	since time.Time
	conns []*net.TCPConn
	// isUnresponsive means that the program did not respond to a FIN, although it responded to earlier ones.
	isUnresponsive bool
}

// gap returns the difference between the ages of the connections.
func (c sentinelConnChain) gap() time.Duration {
	return gapBetween(infoOf(c.conns[0]).Last_data_sent, infoOf(c.conns[len(c.conns)-1]).Last_data_sent)
}

// gapBetween returns the difference between two connection ages reported by the kernel. The ages are in milliseconds and wrap
// around after 49.7 days, which makes the older connection look like the newer one.
func gapBetween(older, newer uint32) time.Duration {
	return milliseconds(min(older-newer, newer-older))
}

// wasRenewed reports whether the program has closed a connection of the chain. Some programs never read, and so never see a FIN.
func (c sentinelConnChain) wasRenewed() bool { return c.gap() > firstGap/2 }

// RestartWatch maintains a chain of connections to one stateful server. Its exported methods may be called concurrently.
type RestartWatch struct {
	service      *catalog.Service
	server       int
	monitorFuncs MonitorFuncs
	isQuiet      bool          // the health checks reach the program rarely or never
	challenges   chan struct{} // see Challenge

	mu      sync.Mutex
	current sentinelConnChain // only run writes it
}

// newRestartWatch returns the watch for a server with the given health checks.
func newRestartWatch(s *catalog.Service, server int, monitorFuncs MonitorFuncs, checks Config) *RestartWatch {
	const rarely = 10 * time.Second
	w := &RestartWatch{service: s, server: server, monitorFuncs: monitorFuncs, challenges: make(chan struct{}, 1)}
	w.isQuiet = checks.ConnectsOnly() || s.Config.Health.Port != 0 || checks.Interval >= rarely
	if s.Config.Watches() {
		w.current = w.inheritChain()
	}
	return w
}

// run maintains a chain until ctx ends, and reports when a chain begins and breaks.
func (w *RestartWatch) run(ctx context.Context) {
	for pause := time.Duration(0); wait.Sleep(ctx, pause) && w.begin(ctx); {
		since := w.chain().since
		lastSeenAt := w.extend(ctx)
		w.replace(sentinelConnChain{})
		if ctx.Err() != nil {
			return
		}
		w.monitorFuncs.Report(servers.RestartWatchBroken{Service: w.service.Index, Server: w.server, LastSeenAt: lastSeenAt})
		pause = min(max(2*pause, redialAfter), maxWatchPause)
		if time.Since(since) >= shortChain {
			pause = 0
		}
	}
}

func (w *RestartWatch) chain() sentinelConnChain {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.current
}

func (w *RestartWatch) setChain(c sentinelConnChain) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.current = c
}

// replace sets the chain, and closes the connections that have left it. The next daemon inherits the chain at a reload.
func (w *RestartWatch) replace(next sentinelConnChain) {
	prev := w.chain()
	w.setChain(next)
	for _, conn := range next.conns {
		listen.PassOnConnection(w.label()+clock.Format(next.since), conn)
	}
	for _, conn := range prev.conns {
		if !slices.Contains(next.conns, conn) {
			_ = listen.CloseConnection(conn) // nothing was written that could be lost
		}
	}
}

func (w *RestartWatch) label() string { return w.service.ServerAddr(w.server).String() + "/" }

// inheritChain returns the chain left by the previous daemon at a reload, if any.
func (w *RestartWatch) inheritChain() (c sentinelConnChain) {
	label, conns := listen.InheritConnections(w.label())
	since, err := clock.Parse(strings.TrimPrefix(label, w.label()))
	if err != nil { // the chain then proves nothing about the time before this daemon
		since = time.Now()
	}
	for _, conn := range conns {
		_ = conn.SetKeepAliveConfig(keepAlives) // it fails only if the connection has ended, which extend notices
		c = sentinelConnChain{since: since, conns: append(c.conns, conn)}
	}
	slices.SortFunc(c.conns, func(a, b *net.TCPConn) int { return cmp.Compare(ageOf(b), ageOf(a)) })
	if len(c.conns) == 2 && wasAskedToClose(c.conns[0]) { // a chain's first two connections have about the same age
		slices.Reverse(c.conns)
	}
	return c
}

// begin returns true when there is a chain, or false when ctx has ended.
func (w *RestartWatch) begin(ctx context.Context) bool {
	c := w.chain()
	for isFirst := true; len(c.conns) == 0; isFirst = false {
		if conn := w.dial(ctx); conn != nil {
			c = sentinelConnChain{since: time.Now(), conns: []*net.TCPConn{conn}}
			break
		}
		if isFirst {
			w.monitorFuncs.Report(servers.RestartWatchChanged{Service: w.service.Index, Server: w.server})
		}
		if !wait.Sleep(ctx, redialAfter) {
			return false
		}
	}
	w.replace(c)
	w.monitorFuncs.Report(servers.RestartWatchChanged{Service: w.service.Index, Server: w.server, IsOpen: true})
	return true
}

// dial returns a new connection, or nil. In a cluster it prefers the host's own address, because a connection from the virtual IP
// would end when that address moves.
func (w *RestartWatch) dial(ctx context.Context) *net.TCPConn {
	path := w.monitorFuncs.pathTo(w.service.ServerAddr(w.server))
	paths := []Path{path}
	if w.monitorFuncs.HasCluster && path.From.IsValid() {
		paths = []Path{{To: path.To}, path}
	}
	for _, path := range paths {
		dialer := path.Dialer()
		dialer.Timeout = keepAliveEvery
		if conn, _, err := dial(ctx, dialer, path.To); err == nil {
			_ = conn.SetKeepAliveConfig(keepAlives) // it fails only if the connection has ended, which extend notices
			return conn
		}
	}
	return nil
}

// sentinelClose reports that one of the watch's connections has ended.
type sentinelClose struct {
	conn *net.TCPConn
	err  error
}

// sentinelRenewal is the state of extend.
type sentinelRenewal struct {
	*RestartWatch
	ends      chan sentinelClose
	lifetime  time.Duration // of the last connection that the server closed unprompted, or 0
	askedAt   time.Time     // when the FIN was sent on the newer connection, or zero
	overlap   time.Duration // how long the remaining connection must outlive the candidate's handshake
	candidate *net.TCPConn  // it joins the chain after the overlap
	due       <-chan time.Time
}

// extend keeps the chain unbroken. It returns when the chain breaks, with the last time at which the process is known to have
// run, or when ctx ends.
func (w *RestartWatch) extend(ctx context.Context) (lastSeenAt time.Time) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := sentinelRenewal{RestartWatch: w, ends: make(chan sentinelClose), overlap: overlap}
	defer func() { _ = closeIfAny(r.candidate) }()
	for _, conn := range w.chain().conns {
		go w.awaitEnd(ctx, conn, r.ends)
	}
	r.due = time.After(r.untilRenewal())
	if conns := w.chain().conns; len(conns) == 2 && wasAskedToClose(conns[1]) { // the previous daemon had begun a renewal
		r.askedAt = time.Now().Add(-overlap)
		r.due = time.After(finTimeout)
	}
	for {
		select {
		case <-ctx.Done():
			return time.Time{}
		case end := <-r.ends:
			if isLast := len(w.chain().conns) == 1; end.conn != r.candidate && (isLast || end.showsReboot()) {
				return lastData(end.conn).Add(-slack) // an ACK would prove less: a child process can outlive the program
			}
			r.remove(end.conn)
		case <-w.challenges:
			if w.chain().wasRenewed() && r.askedAt.IsZero() {
				r.askToClose()
			}
		case <-r.due:
			r.advance(ctx)
		}
	}
}

// remove removes a closed connection from the chain and schedules its replacement.
func (r *sentinelRenewal) remove(ended *net.TCPConn) {
	c := r.chain()
	r.overlap = overlap
	r.due = time.After(0)
	switch {
	case ended == c.conns[0]:
		r.lifetime = ageOf(ended)
	case !r.askedAt.IsZero():
		// A prompt close is the response to the FIN. A longer overlap would only risk meeting the other connection's idle timeout.
		r.overlap = min(overlap, time.Since(r.askedAt))
	default:
		r.due = time.After(maxWatchPause) // the server has no room for a second connection
	}
	_ = closeIfAny(r.candidate) // if there is a candidate, it is the connection that ended
	r.candidate = nil
	r.askedAt = time.Time{}
	c.conns = slices.DeleteFunc(slices.Clone(c.conns), func(conn *net.TCPConn) bool { return conn == ended })
	r.replace(c)
}

// advance takes the next step towards a new connection of the chain.
func (r *sentinelRenewal) advance(ctx context.Context) {
	switch c := r.chain(); {
	case !r.askedAt.IsZero():
		if isOpenAtServer(c.conns[1]) { // otherwise the program has responded, and its close is about to be reported
			r.setUnresponsive(c.wasRenewed())
		}
	case len(c.conns) == 2:
		r.askToClose()
	case r.candidate == nil:
		r.openCandidate(ctx)
	case isOpenAtServer(c.conns[0]): // otherwise that connection's close is about to be reported
		c.conns = []*net.TCPConn{c.conns[0], r.candidate}
		r.candidate = nil
		r.replace(c)
		r.setUnresponsive(false)
		r.due = time.After(r.untilRenewal())
	}
}

// askToClose sends a FIN on the newer connection, unless the server has just closed the older connection.
func (r *sentinelRenewal) askToClose() {
	conns := r.chain().conns
	if !isOpenAtServer(conns[0]) {
		return // the close is about to be reported
	}
	_ = conns[1].CloseWrite() // it fails only if the connection has ended, which extend notices
	r.askedAt = time.Now()
	r.due = time.After(finTimeout)
}

func (r *sentinelRenewal) openCandidate(ctx context.Context) {
	if r.candidate = r.dial(ctx); r.candidate == nil {
		r.due = time.After(redialAfter)
		return
	}
	go r.awaitEnd(ctx, r.candidate, r.ends)
	r.due = time.After(r.overlap)
}

// setUnresponsive reports a change of sentinelConnChain.isUnresponsive. The program may only be busy, so it keeps its clients.
// Until it responds, however, the service is unverified, and the program cannot be the source of a copy.
func (w *RestartWatch) setUnresponsive(is bool) {
	if c := w.chain(); c.isUnresponsive != is {
		c.isUnresponsive = is
		w.setChain(c)
		w.monitorFuncs.Report(servers.RestartWatchChanged{Service: w.service.Index, Server: w.server, IsOpen: !is})
	}
}

// untilRenewal returns the time until the chain needs a new connection.
func (r *sentinelRenewal) untilRenewal() time.Duration {
	const never = 1 << 62
	c := r.chain()
	var wantedGap time.Duration
	switch {
	case len(c.conns) == 1:
		return 0
	case r.lifetime > 0:
		wantedGap = max(r.lifetime/2, firstGap)
	case r.isQuiet && !c.wasRenewed():
		wantedGap = quietGap
	case r.isQuiet:
		wantedGap = lastGap
	default:
		wantedGap = min(max(2*c.gap(), firstGap), lastGap)
	}
	if isNearEnough := c.gap() > wantedGap*3/4; isNearEnough {
		return never
	}
	return wantedGap - ageOf(c.conns[0])
}

// Challenge asks a server's program for a sign of life, because something suggests a restart that the watch has not seen. It does
// not wait. If the program gives no sign, the watch reports servers.RestartWatchChanged.
func (w *RestartWatch) Challenge() {
	select {
	case w.challenges <- struct{}{}:
	default:
	}
}

// awaitEnd discards what the server sends, and reports the end of the connection. On a new connection, it first sends the preamble.
func (w *RestartWatch) awaitEnd(ctx context.Context, conn *net.TCPConn, ends chan<- sentinelClose) {
	if infoOf(conn).Bytes_sent == 0 {
		w.sendPreamble(conn)
	}
	_, err := io.Copy(io.Discard, conn)
	select {
	case ends <- sentinelClose{conn, err}:
	case <-ctx.Done():
	}
}

// sendPreamble sends the PROXY header and completes the TLS handshake. After a failure, the server ends the connection.
func (w *RestartWatch) sendPreamble(conn *net.TCPConn) {
	defer panics.Contain(func() { _ = conn.Close() })
	_, _ = sendPreamble(conn, Config{Header: w.service.Config.ProxyProtocol, TLS: w.monitorFuncs.TLS})
}

// showsReboot reports whether the server's kernel answered a keep-alive with a RST because it lost the connection. A RST at any
// other time comes from a program that aborted the connection.
func (c sentinelClose) showsReboot() bool {
	return errors.Is(c.err, unix.ECONNRESET) && infoOf(c.conn).Probes > 0
}

func closeIfAny(conn *net.TCPConn) error {
	if conn == nil {
		return nil
	}
	return conn.Close()
}

// IsOpen reports whether the watch has a chain, and would notice a restart.
func (w *RestartWatch) IsOpen() bool {
	c := w.chain()
	return len(c.conns) > 0 && !c.isUnresponsive
}

// LastSeen returns the time of a stateful server's last acknowledgement on the connections of the watch. isOpen is true only if
// their chain began before openedBy, and its break has not been reported.
func (w *RestartWatch) LastSeen(openedBy time.Time) (lastSeenAt time.Time, isOpen bool) {
	c := w.chain()
	if len(c.conns) == 0 || !c.since.Before(openedBy) {
		return time.Time{}, false
	}
	for _, conn := range c.conns {
		if at := lastAck(conn); at.After(lastSeenAt) && isOpenAtServer(conn) {
			lastSeenAt = at
		}
	}
	return lastSeenAt, true
}

// missesKeepAlives reports whether the watch has a chain, on which the server has left two keep-alives in a row unanswered.
func (w *RestartWatch) missesKeepAlives() bool {
	lastSeenAt, isOpen := w.LastSeen(time.Now())
	return isOpen && time.Since(lastSeenAt) > 3*keepAliveEvery
}

func isOpenAtServer(conn *net.TCPConn) bool {
	return slices.Contains([]uint8{unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_FIN_WAIT2}, infoOf(conn).State)
}

// wasAskedToClose reports whether the server's kernel has acknowledged the watch's FIN. A SYN and a FIN count as one byte each.
func wasAskedToClose(conn *net.TCPConn) bool {
	info := infoOf(conn)
	return info.Bytes_acked == info.Bytes_sent-info.Bytes_retrans+2
}

func lastAck(conn *net.TCPConn) time.Time {
	return time.Now().Add(-milliseconds(infoOf(conn).Last_ack_recv))
}

// lastData returns when the server last sent data on a connection, or else when the connection was opened.
func lastData(conn *net.TCPConn) time.Time {
	return time.Now().Add(-milliseconds(infoOf(conn).Last_data_recv))
}

// ageOf returns how long a connection has been idle. The watch sends data only at the beginning.
func ageOf(conn *net.TCPConn) time.Duration { return milliseconds(infoOf(conn).Last_data_sent) }

func milliseconds(n uint32) time.Duration { return time.Duration(n) * time.Millisecond }

// infoOf returns a connection's TCP_INFO, or the zero value if the connection is closed.
func infoOf(conn *net.TCPConn) unix.TCPInfo {
	socket, err := conn.SyscallConn()
	if err != nil {
		return unix.TCPInfo{}
	}
	return handshake.TCPInfo(socket)
}
