package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/compare"
	"sttcp/proxy/datapath"
	"sttcp/proxy/health"
	"sttcp/proxy/servers"
)

func (s *service) fullName(i int) string { return s.cfg.Name + "/" + s.servers[i].Name }

func (s *service) serverAddr(i int) netip.AddrPort { return s.cfg.ServerAddr(s.servers[i].Server) }

func (p *Controller) newChecks(s *service) *health.Checker {
	h := s.cfg.Health
	var addrs []netip.AddrPort
	for i, x := range s.servers {
		addrs = append(addrs, netip.AddrPortFrom(x.Address, cmp.Or(h.Port, s.serverAddr(i).Port())))
	}
	cfg := health.Config{Interval: h.Interval, Timeout: h.Timeout, Rise: h.Rise, Fall: h.Fall, Send: h.Send, Expect: h.Expect, Dialer: p.dialer(s)}
	if h.Port == 0 && !cfg.ConnectsOnly() { // other checks send nothing, or not to the service's program
		cfg.Send = localHeader(s.cfg.ProxyProtocol, h.Send) + h.Send
	}
	return health.New(cfg, addrs, func(r health.Result) {
		if s.cfg.Stateful {
			p.step(s.group, servers.Checked{
				Service: s.index, Server: r.Server, Began: r.Began, Result: result(r.Err, r.Answered), Identity: r.Captured,
				Elsewhere: r.Err != nil && p.elsewhere != nil && p.elsewhere(s.vip.Name, s.fullName(r.Server)),
			})
		}
		if !r.Decided {
			return
		}
		reason := s.whyDown(r)
		e := servers.Health{Service: s.index, Server: r.Server, Up: reason == "", Reason: reason, Hangs: reason != "" && r.Err == nil}
		if e.Up {
			s.failing.And(^(1 << r.Server))
		} else {
			s.failing.Or(1 << r.Server)
		}
		p.step(s.group, e)
	})
}

// A server whose program hangs still accepts connections, because its kernel does that. Only a health check with
// `expect` would notice. Without it, a server counts as down for hungFor after hungAfter connections in a row have
// dropped it because of lag.limit. Then new connections try it again.
const (
	hungAfter = 3
	hungFor   = 10 * time.Second
)

// hang records whether connections find that a server hangs.
type hang struct {
	lags atomic.Int32              // number of connections that have dropped the server since it last answered one
	at   atomic.Pointer[time.Time] // time when that number last reached or exceeded hungAfter
}

func (h *hang) lagged() {
	if now := time.Now(); h.lags.Add(1) >= hungAfter {
		h.at.Store(&now)
	}
}

func (h *hang) since() time.Duration {
	if at := h.at.Load(); at != nil {
		return time.Since(*at)
	}
	return hungFor
}

// whyDown returns why a server counts as down after a health check, or "" if it is up.
func (s *service) whyDown(r health.Result) string {
	switch {
	case r.Err != nil:
		return fmt.Sprintf("health check failed: %v", r.Err)
	case !s.cfg.Stateful && !r.Answered && s.hangs[r.Server].since() < hungFor:
		return "it accepts connections but does not answer them"
	}
	return ""
}

// noteAnswers resets hang.lags of each server that has given a whole answer on a closed connection.
func (s *service) noteAnswers(c datapath.Connection) {
	for _, l := range c.Legs {
		if i := s.find(l.Server); i >= 0 && l.Lost == 0 && c.ToClient > 0 && !compare.Before(l.Sent, c.AnswerEnd-1) {
			s.hangs[i].lags.Store(0)
		}
	}
}

// headerVersions contains the version of the PROXY header for each configuration value.
var headerVersions = map[configs.ProxyProtocol]int{configs.ProxyV1: 1, configs.ProxyV2: 2}

// PROXY headers that mean that the gateway itself has opened the connection.
const (
	localV1 = "PROXY UNKNOWN\r\n"
	localV2 = "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"
)

// localHeader returns the PROXY header that a health check must send before the configured text. It returns "" if
// the text already begins with one, or if the service does not use the PROXY protocol.
func localHeader(version configs.ProxyProtocol, send string) string {
	switch {
	case strings.HasPrefix(send, "PROXY "), strings.HasPrefix(send, localV2[:12]):
		return ""
	case version == configs.ProxyV1:
		return localV1
	case version == configs.ProxyV2:
		return localV2
	}
	return ""
}

// result classifies the result of a health check. A server's kernel accepts connections even if the program
// hangs, so only an answer shows that the program works.
func result(err error, answers bool) servers.Result {
	var dial *net.OpError
	switch {
	case err == nil && answers:
		return servers.Answered
	case err == nil:
		return servers.Accepted
	case errors.Is(err, unix.ECONNREFUSED):
		return servers.Refused
	case errors.As(err, &dial) && (dial.Op == "dial" || dial.Timeout()):
		return servers.Silent
	}
	return servers.Accepted
}

// dialer returns a dialer for health checks. With `source: vip` it uses the same source address as the plane.
func (p *Controller) dialer(s *service) (d net.Dialer) {
	if s.cfg.Source == configs.SourceVIP {
		d.Control = p.checkFrom(s)
	}
	return d
}

// watch keeps a connection to a stateful server open, and opens it again when it ends. The end of this
// connection can mean that the program was restarted and has lost the data in its memory.
func (p *Controller) watch(ctx context.Context, s *service, i int) {
	d, pause := p.dialer(s), time.Second
	d.KeepAliveConfig = net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 100}
	for ctx.Err() == nil {
		began := time.Now()
		if conn, err := d.DialContext(ctx, "tcp", s.serverAddr(i).String()); err == nil {
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			_, _ = io.WriteString(conn, localHeader(s.cfg.ProxyProtocol, ""))
			_, _ = io.Copy(io.Discard, conn)
			stop()
			_ = conn.Close()
			if ctx.Err() == nil {
				p.step(s.group, servers.Disconnected{Service: s.index, Server: i})
			}
		}
		pause = min(2*pause, time.Minute) // some programs close idle connections, so wait longer each time
		if time.Since(began) > time.Minute {
			pause = time.Second
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// ephemeral is the range from which Linux chooses source ports by default.
var ephemeral = configs.PortRange{First: 32768, Last: 60999}

// checkFrom makes health checks use the same source address as the plane, because a server's firewall may
// refuse others. Exception: if a service has ports in the ephemeral range at this address, the plane would take
// the answers to the check for its own packets. Then the kernel chooses the address.
func (p *Controller) checkFrom(s *service) func(network, address string, c syscall.RawConn) error {
	return func(network, _ string, c syscall.RawConn) error {
		if s.standby.Load() {
			return nil // the virtual IP belongs to another gateway now
		}
		p.mu.Lock()
		from := p.source(s, network == "tcp4")
		p.mu.Unlock()
		for _, other := range p.services {
			if slices.Contains(other.dest, from) && slices.ContainsFunc(other.cfg.Ports, ephemeral.Overlaps) {
				return nil
			}
		}
		var err error
		control := func(fd uintptr) { err = bind(int(fd), from) }
		return errors.Join(c.Control(control), err)
	}
}

// bind sets a socket's source address. The kernel chooses the port in connect(2).
func bind(fd int, from netip.Addr) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1); err != nil {
		return err
	}
	if from.Is4() {
		return unix.Bind(fd, &unix.SockaddrInet4{Addr: from.As4()})
	}
	return unix.Bind(fd, &unix.SockaddrInet6{Addr: from.As16()})
}
