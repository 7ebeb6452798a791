package datapath

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// tunnel connects two hosts by an interface `tun`, whose packets have no link-layer header.
func tunnel(t *testing.T, a, b *host) {
	t.Helper()
	ends := [2]*os.File{a.tun(t), b.tun(t)}
	for i, from := range ends {
		to := ends[1-i]
		go func() {
			packet := make([]byte, 1<<16)
			for {
				n, err := from.Read(packet)
				if err != nil {
					return
				}
				_, _ = to.Write(packet[:n]) // TCP repeats a packet that is lost here
			}
		}()
	}
}

func (h *host) tun(t *testing.T) *os.File {
	t.Helper()
	var f *os.File
	h.do(t, func() error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if errors.Is(err, unix.ENOENT) {
			t.Skip("no /dev/net/tun")
		}
		if err != nil {
			return err
		}
		req, err := unix.NewIfreq("tun")
		if err != nil {
			return err
		}
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, req); err != nil {
			return err
		}
		f = os.NewFile(uintptr(fd), "tun")
		return nil
	})
	t.Cleanup(func() { f.Close() })
	return f
}

// The data plane handles packets that arrive without an Ethernet header, as from a tunnel.
func TestTunnel(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	far := newHost(t)
	tunnel(t, far, l.gateway)
	far.addr(t, "tun", "10.7.0.2/24", "fd07::2/64")
	l.gateway.addr(t, "tun", "10.7.0.1/24", "fd07::1/64")
	far.run(t, `ip route add default dev tun
		ip -6 route add default dev tun`)
	l.gateway.do(t, func() error {
		i, err := net.InterfaceByName("tun")
		_, e := d.Network.Attach(append(l.interfaces(t), i.Index))
		return errors.Join(err, e)
	})
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		transfer(t, far.dial(t, vip), 1<<20)
	})
	if _, err := far.connect(netip.AddrPortFrom(vip4, port+1)); err == nil {
		t.Error("a port without a service accepts connections")
	}
}
