package termination

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// serveFTP starts vsftpd for both IP versions, with the files "short" and "endless". It accepts a data connection only from the
// address of its control connection.
func serveFTP(w *world.World, settings string) {
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		dir := h.File("ftp") + "/pub/deep/"
		w.Must(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"short", []byte("short"), 0o644))
		w.Must(os.WriteFile(dir+"endless", nil, 0o644), os.Truncate(dir+"endless", 1<<30))
		return rig.StartVsftpdWith(ctx, h, h.File("ftp"), "listen=NO\nlisten_ipv6=YES\n"+settings)
	})
}

// ftpClient is a session that has logged in. It sends no keep-alives, so it notices only what the gateway tells it.
type ftpClient struct {
	world.FTPDialog
	control *rig.Conn
}

func logInToFTP(w *world.World, ipv6 bool, port int) ftpClient {
	w.Helper()
	c := ftpClient{world.FTPDialog{World: w}, w.Dial(world.VIP(ipv6), port)}
	w.Must(c.control.SetKeepAlive(false), c.Login(c.control))
	return c
}

func (c ftpClient) must(command string, code int) string {
	c.World.Helper()
	text, err := c.Command(c.control, command, code)
	c.World.Must(err)
	return text
}

// beginPassive begins a download in passive mode, and returns its data connection.
func (c ftpClient) beginPassive(file string) *net.TCPConn {
	var port int
	_, named, _ := strings.Cut(c.must("EPSV", 229), "|||")
	_, err := fmt.Sscanf(named, "%d", &port)
	c.World.Must(err)
	data := c.World.Dial(world.VIP(world.LocalAddress(c.control).Is6()), port)
	c.must("RETR "+file, 150)
	return data.TCPConn
}

// beginActive begins a download in active mode, and returns its data connection.
func (c ftpClient) beginActive(file string) *net.TCPConn {
	w, own := c.World, world.LocalAddress(c.control)
	var listener *net.TCPListener
	w.Must(w.Lab.Host(world.ClientHost).Do(func() (err error) {
		listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(own, 0)))
		return err
	}))
	defer listener.Close()
	family := 1
	if own.Is6() {
		family = 2
	}
	c.must(fmt.Sprintf("EPRT |%d|%v|%d|", family, own, listener.Addr().(*net.TCPAddr).Port), 200)
	c.must("RETR "+file, 150)
	w.Must(listener.SetDeadline(time.Now().Add(world.Patience)))
	data, err := listener.AcceptTCP()
	w.Must(err)
	w.Cleanup(func() { _ = data.Close() })
	return data
}

// finish completes the download of the file "short", and returns the gateway's port of its data connection.
func (c ftpClient) finish(data *net.TCPConn) int {
	w := c.World
	w.Must(data.SetDeadline(time.Now().Add(world.Patience)))
	got, err := io.ReadAll(data)
	w.Must(err, data.Close())
	w.WantOutput(string(got), "short")
	_, err = c.Reply(c.control, 226)
	w.Must(err)
	return data.RemoteAddr().(*net.TCPAddr).Port
}

// One session fills the server's maxconn, and all its transfers go to the same passive port.
func TestFTPDataConnections(t *testing.T) {
	t.Parallel()
	for _, setting := range world.Settings([]string{"ipv4 vip", "ipv6 vip", "ipv4 client", "ipv6 client"}) {
		t.Run(setting.String(), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			serveFTP(w, "pasv_min_port=40000\npasv_max_port=40000\n")
			w.Route(world.Clients4, "s1")
			w.Route(world.Clients6, "s1")
			w.MustStart(rig.Config{Services: []rig.Service{{
				Name: "files", Ports: "21", IPv6: setting.IPv6(), Extra: "legs: 1\nsource: " + setting[1],
				Servers: []string{"s1"}, ServerKeys: map[string]string{"s1": "maxconn: 1"},
			}}})
			c := logInToFTP(w, setting.IPv6(), 21)
			if setting.Has("client") {
				w.WantOutput(c.must("STAT", 211), world.LocalAddress(c.control).String())
			}
			for range 5 {
				c.finish(c.beginPassive("short"))
				c.finish(c.beginActive("short"))
			}
			w.Must(w.Gateway.Host.Sysctl("net.ipv4.ip_unprivileged_port_start=20"))
			for range 2 {
				if port := c.finish(c.beginActive("short")); port != 20 {
					t.Errorf("an active connection comes from port %d, want 20", port)
				}
			}
		})
	}
}

// A client that connected to this port would reach the other service. The session's worker is older than that service.
func TestFTPAvoidsPortOfService(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveFTP(w, "pasv_min_port=40000\npasv_max_port=40000\n")
	config := rig.Config{Services: []rig.Service{{Name: "files", Ports: "21"}}}
	w.MustStart(config)
	c := logInToFTP(w, false, 21)
	c.finish(c.beginPassive("short"))
	config.Services = append(config.Services, rig.Service{Name: "other", Ports: "40000", Servers: []string{"s1:21", "s2:21"}, Extra: "protocol: tcp"})
	w.Reload(config)
	c.must("EPSV", 425)
}

// Nothing keeps track of the writes of a connection that bypasses the worker.
func TestFTPWithoutWorkerIsReset(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveFTP(w, "")
	config := rig.Config{Services: []rig.Service{{Name: "files", Ports: "21", Extra: "protocol: tcp"}}}
	w.MustStart(config)
	c := logInToFTP(w, false, 21)
	config.Services[0].Extra = "protocol: ftp"
	w.Reload(config)
	wantResetOf(w, c.control.TCPConn)
}

// wantResetOf waits for a reset without reading, because a window update would itself draw a reset.
func wantResetOf(w *world.World, c *net.TCPConn) {
	w.Helper()
	raw, err := c.SyscallConn()
	w.Must(err, c.SetKeepAlive(false), c.SetDeadline(time.Now().Add(world.Patience)))
	err = raw.Read(func(fd uintptr) bool {
		pending, _ := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
		return pending != 0
	})
	if err != nil {
		w.Fatalf("the connection to %v gets no reset: %v", c.RemoteAddr(), err)
	}
}

func TestFTPEndsWithItsGateway(t *testing.T) {
	t.Parallel()
	for _, setting := range world.Settings([]string{"ipv4 vip crash", "ipv6 client crash", "ipv4 vip switchover"}) {
		t.Run(setting.String(), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{}, "g2")
			serveFTP(w, "")
			for _, server := range []string{"s1", "s2"} {
				w.Must(w.Lab.Host(server).IP("route replace %s via %v", world.Clients6, lab.VIP6))
			}
			active, standby := w.StartPair(rig.Service{
				Name: "files", Ports: "2121", IPv6: setting.IPv6(), Servers: []string{"s1:21", "s2:21"},
				Extra: "protocol: ftp\nsource: " + setting[1],
			})
			first, second := logInToFTP(w, setting.IPv6(), 2121), logInToFTP(w, setting.IPv6(), 2121)
			all := []*net.TCPConn{first.beginPassive("endless"), second.beginActive("endless"), first.control.TCPConn, second.control.TCPConn}
			for _, c := range all {
				w.Must(c.SetKeepAlive(false))
				w.WaitReplicated(&rig.Conn{TCPConn: c})
			}
			if setting.Has("crash") {
				w.Cause(rig.PoweredOff, active.Host)
				w.Gateway = standby
				w.Until("the successor's line", func() error {
					return w.Logged("connection lost in a takeover", first.control.LocalAddr().String())
				})
			} else {
				_, err := active.Command(w.Ctx, "switchover", "front4", "--yes")
				w.Must(err)
			}
			for _, c := range all {
				wantResetOf(w, c)
			}
			w.Until("the servers to have no connections", func() error {
				return errors.Join(hasNoConnections(w, "s1"), hasNoConnections(w, "s2"))
			})
		})
	}
}

func hasNoConnections(w *world.World, host string) error {
	open, err := w.Lab.Host(host).Run(w.Ctx, "ss", "-Htn", "state", "established")
	if open != "" {
		return fmt.Errorf("%s has %s", host, open)
	}
	return err
}
