package age

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestSilentServers lets the servers' TCP timestamps advance by more than half their range while the servers send no data. Their
// next timestamps then seem to lie in the past. A direct connection goes on (RFC 7323, 5.5), and so must one through the gateway.
func TestSilentServers(t *testing.T) {
	t.Parallel()
	for _, days := range labtest.Size([]int{25}, []int{25, 60}, ages) {
		t.Run(fmt.Sprint(days, " days"), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			var servers echoServers
			for _, host := range []string{"s1", "s2"} {
				servers.listen(w, host, oneLeg.serverPort)
				servers.listen(w, host, twoLegs.serverPort)
			}
			w.MustStart(rig.Config{Services: []rig.Service{oneLeg.config(), twoLegs.config()}})
			direct := w.Dial(w.Lab.Host("s1").Addr4(), twoLegs.serverPort)
			single, mirrored := w.Dial(lab.VIP4, oneLeg.port), w.Dial(lab.VIP4, twoLegs.port)
			for _, c := range []*rig.Conn{direct, single, mirrored} {
				w.Must(c.SetKeepAlive(false), c.Ask("hello", "hello"))
			}

			// A whole period of `keepalive` lies between two steps, because in reality many such periods would pass.
			const longestStep = 9 // days
			steps := (days + longestStep - 1) / longestStep
			for range steps {
				waitSegments(w, mirrored, 2)
				w.Must(servers.advanceTimestamps(time.Duration(days) * rig.Day / time.Duration(steps)))
			}
			expireTimestamp(w, direct)
			for _, c := range []*rig.Conn{single, mirrored} {
				waitSegments(w, c, 1) // the next keep-alive must not arrive while the client has no socket
				expireTimestamp(w, c)
			}

			wantEchoes(w, "the direct connection", direct)
			wantEchoes(w, "the connection with one leg", single)
			wantEchoes(w, "the connection with two legs", mirrored)
			w.Until("protection", func() error { return w.ProtectedBy(mirrored, "s1", "s2") })
			w.Cause(rig.CutOff, w.Lab.Host("s1"))
			wantEchoes(w, "the connection that has lost its primary", mirrored)
		})
	}
}

// wantEchoes checks many responses, because a client that has accepted one wrong timestamp rejects only the later segments. The
// servers lag in turn, because a response that has waited for the backup gets its timestamp from the gateway.
func wantEchoes(w *world.World, name string, c *rig.Conn) {
	w.Helper()
	w.Must(c.SetDeadline(time.Now().Add(world.Patience / 3)))
	for i, slowServer := range slices.Repeat([]string{"s1", "s2"}, 10) {
		if err := c.Ask(slowServer, slowServer); err != nil {
			w.Fatalf("%s, request %d after the silence: %v", name, i+1, err)
		}
	}
}

// waitSegments waits until a client's socket has received n more segments. Those of an idle connection are keep-alives.
func waitSegments(w *world.World, c *rig.Conn, n uint32) {
	w.Helper()
	received := func() uint32 {
		var info *unix.TCPInfo
		w.Must(control(c.TCPConn, func(fd int) (err error) {
			info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
			return err
		}))
		return info.Segs_in
	}
	want := received() + n
	w.Until("the gateway's keep-alives", func() error {
		if got := received(); got < want {
			return fmt.Errorf("%d are missing", want-got)
		}
		return nil
	})
}

// echoServers send back each line, a little later if it is their host's name. They run in the test's own process, so that the
// test can change their sockets.
type echoServers struct {
	mu      sync.Mutex
	sockets []*net.TCPConn // without those of health checks
}

func (s *echoServers) listen(w *world.World, host string, port int) {
	w.Helper()
	var config net.ListenConfig
	config.SetMultipathTCP(false) // such sockets have no repair mode
	config.KeepAlive = -1
	var listener net.Listener
	w.Must(w.Lab.Host(host).Do(func() (err error) {
		listener, err = config.Listen(w.Ctx, "tcp4", ":"+strconv.Itoa(port))
		return err
	}))
	w.Cleanup(func() {
		_ = listener.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, c := range s.sockets {
			_ = c.Close()
		}
	})
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go s.serve(host, c.(*net.TCPConn))
		}
	}()
}

func (s *echoServers) serve(host string, c *net.TCPConn) {
	defer c.Close()
	requests := bufio.NewReader(c)
	if _, err := requests.Peek(1); err != nil {
		return // a health check
	}
	s.mu.Lock()
	s.sockets = append(s.sockets, c)
	s.mu.Unlock()
	for lines := bufio.NewScanner(requests); lines.Scan(); {
		if lines.Text() == host {
			time.Sleep(world.UsualPause)
		}
		_, _ = fmt.Fprintln(c, lines.Text()) // the client notices an error
	}
}

// advanceTimestamps lets time pass on the timestamp clock of each socket.
func (s *echoServers) advanceTimestamps(by time.Duration) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.sockets {
		err = errors.Join(err, control(c, func(fd int) error {
			socket := tcpOptions{fd: fd}
			socket.set(unix.TCP_REPAIR, unix.TCP_REPAIR_ON)
			socket.setClock(socket.get(unix.TCP_TIMESTAMP) + int(by.Milliseconds()))
			socket.set(unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP)
			return socket.err
		}))
	}
	return err
}

// expireTimestamp makes a client accept any timestamp in the next segment, as its kernel would after 24 days of silence. Linux
// has no option for that, so the connection moves to a new socket, which has seen no timestamp yet.
func expireTimestamp(w *world.World, c *rig.Conn) {
	w.Helper()
	var saved savedSocket
	w.Must(control(c.TCPConn, saved.read))
	local, remote := c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()
	w.Must(c.Close()) // in repair mode, this sends nothing
	w.Must(w.Lab.Host(world.ClientHost).Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		file := os.NewFile(uintptr(fd), "socket")
		defer file.Close()
		if err := saved.restore(fd, local, remote); err != nil {
			return err
		}
		restored, err := net.FileConn(file)
		if err != nil {
			return err
		}
		c.TCPConn = restored.(*net.TCPConn)
		c.Reader.Reset(restored)
		return c.SetKeepAlive(false)
	}))
}

// savedSocket is the state of an idle connection, without its peer's last timestamp.
type savedSocket struct {
	nextReceived, nextSent int // sequence numbers
	clock                  int
	scales                 byte   // the peer's window scale, and in the high four bits the socket's own
	windows                []byte // struct tcp_repair_window
}

// The values of TCP_REPAIR_QUEUE.
const receiveQueue, sendQueue = 1, 2

// read saves a socket's state, and leaves the socket in repair mode.
func (s *savedSocket) read(fd int) error {
	const scalesOffset, windowsSize = 6, 20 // in struct tcp_info; of struct tcp_repair_window
	socket := tcpOptions{fd: fd}
	socket.set(unix.TCP_REPAIR, unix.TCP_REPAIR_ON)
	socket.set(unix.TCP_REPAIR_QUEUE, receiveQueue)
	s.nextReceived = socket.get(unix.TCP_QUEUE_SEQ)
	socket.set(unix.TCP_REPAIR_QUEUE, sendQueue)
	s.nextSent = socket.get(unix.TCP_QUEUE_SEQ)
	s.clock = socket.get(unix.TCP_TIMESTAMP)
	s.scales = socket.getBytes(unix.TCP_INFO, scalesOffset+1)[scalesOffset]
	s.windows = socket.getBytes(unix.TCP_REPAIR_WINDOW, windowsSize)
	return socket.err
}

// restore gives a new socket the saved state.
func (s *savedSocket) restore(fd int, local, remote netip.AddrPort) error {
	socket := tcpOptions{fd: fd}
	socket.set(unix.TCP_REPAIR, unix.TCP_REPAIR_ON)
	socket.set(unix.TCP_REPAIR_QUEUE, receiveQueue)
	socket.set(unix.TCP_QUEUE_SEQ, s.nextReceived)
	socket.set(unix.TCP_REPAIR_QUEUE, sendQueue)
	socket.set(unix.TCP_QUEUE_SEQ, s.nextSent)
	socket.record(unix.Bind(fd, socketAddress(local)))
	socket.record(unix.Connect(fd, socketAddress(remote)))
	socket.record(unix.SetsockoptTCPRepairOpt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR_OPTIONS, []unix.TCPRepairOpt{
		{Code: unix.TCPOPT_WINDOW, Val: uint32(s.scales&0xf) | uint32(s.scales>>4)<<16},
		{Code: unix.TCPOPT_SACK_PERMITTED},
		{Code: unix.TCPOPT_TIMESTAMP},
	}))
	socket.record(unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR_WINDOW, string(s.windows)))
	socket.setClock(s.clock)
	socket.set(unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP)
	return socket.err
}

func socketAddress(a netip.AddrPort) unix.Sockaddr {
	return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
}

// tcpOptions reads and sets the TCP options of a socket, and collects the errors.
type tcpOptions struct {
	fd  int
	err error
}

func (o *tcpOptions) record(err error) { o.err = errors.Join(o.err, err) }

func (o *tcpOptions) set(option, value int) {
	o.record(unix.SetsockoptInt(o.fd, unix.IPPROTO_TCP, option, value))
}

// setClock sets the socket's timestamp clock to at least this value. An odd value would switch the clock to microseconds.
func (o *tcpOptions) setClock(ms int) { o.set(unix.TCP_TIMESTAMP, (ms+2)&^1) }

func (o *tcpOptions) get(option int) int {
	return int(binary.NativeEndian.Uint32(o.getBytes(option, 4)))
}

func (o *tcpOptions) getBytes(option int, size uint32) []byte {
	value := make([]byte, size)
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(o.fd), unix.IPPROTO_TCP, uintptr(option),
		uintptr(unsafe.Pointer(&value[0])), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		o.record(errno)
	}
	return value
}

// control calls f with a connection's socket.
func control(c *net.TCPConn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) { err = f(int(fd)) })
	return errors.Join(controlErr, err)
}
