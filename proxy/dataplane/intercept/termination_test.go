package intercept

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/catalog"
)

// accept returns the next connection of a listening socket.
func accept(t *testing.T, listener int) net.Conn {
	t.Helper()
	_, _ = unix.Poll([]unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}, 20_000)
	fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	file := os.NewFile(uintptr(fd), "client")
	defer file.Close()
	c, err := net.FileConn(file)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// TPROXY leads the clients of a service with termination to the workers' sockets. Their connections continue during a drain,
// also at an address that the host does not have.
func TestTermination(t *testing.T) {
	l := newTableLab(t)
	service := func(address string, port uint16, config configs.Service) *catalog.Service {
		config.Ports = []configs.PortRange{{First: port, Last: port}}
		return &catalog.Service{Config: &config, VIP: &configs.VirtualIP{}, Destinations: []netip.Addr{netip.MustParseAddr(address)}}
	}
	ssh := &configs.SSH{}
	in(t, l.gateway, func() error {
		err := l.SetServices([]*catalog.Service{
			service("10.9.0.1", 80, configs.Service{}),
			service("10.9.0.1", 22, configs.Service{SSH: ssh}),
			service("fd09::1", 22, configs.Service{SSH: ssh}),
			service("10.7.0.7", 22, configs.Service{SSH: ssh, Listen: routed}),
		})
		_, routing := l.RestoreRouting()
		return errors.Join(err, routing)
	})
	l.expect(t, true, "10.9.0.1:80")
	lookup := fmt.Sprint("ip -n ", l.gateway, " route get 10.7.0.7 from 10.9.0.10 iif eth0 mark ", datapath.ErrorMark)
	if got := run(t, lookup); !strings.HasPrefix(got, "local ") {
		t.Errorf("an ICMP error for the worker has the route %s", got)
	}
	var clients, accepted []net.Conn
	for _, destination := range []string{"10.9.0.1:22", "[fd09::1]:22", "10.7.0.7:22"} {
		in(t, l.client, func() error {
			c, err := net.DialTimeout("tcp", destination, 20*time.Second)
			clients = append(clients, c)
			return err
		})
		listener := l.WorkerListeners()[0]
		if netip.MustParseAddrPort(destination).Addr().Is6() {
			listener = l.WorkerListeners()[1]
		}
		c := accept(t, listener)
		if accepted = append(accepted, c); c.LocalAddr().String() != destination {
			t.Errorf("a connection to %s has the local address %v", destination, c.LocalAddr())
		}
	}
	in(t, l.gateway, func() error { // the host's own sshd starts
		ln, err := net.Listen("tcp", ":22")
		if err != nil {
			return err
		}
		return errors.Join(ln.Close(), l.Withdraw())
	})
	for i, c := range clients {
		err := errors.Join(c.Close(), accepted[i].SetReadDeadline(time.Now().Add(20*time.Second)))
		if _, read := accepted[i].Read(make([]byte, 1)); err != nil || read != io.EOF {
			t.Errorf("during the drain the FIN to %v does not arrive: %v, %v", c.RemoteAddr(), err, read)
		}
	}
}

// The next daemon gets the same worker listeners, with the clients that wait there. It replaces a keeper that lacks them.
func TestKeeperKeepsWorkerListeners(t *testing.T) {
	l, filter := newLab(t), newCounter(t)
	addresses := func(listeners []int) (all []netip.AddrPort) {
		for _, fd := range listeners {
			at, _ := localAddr(fd)
			all = append(all, at)
		}
		return all
	}
	first := l.open(t, filter)
	in(t, l.gateway, (&Interceptor{path: l.socket, listeners: first.listeners}).StartKeeper)
	defer in(t, l.gateway, func() error { return remove(l.socket) })
	second := l.open(t, filter)
	in(t, l.gateway, second.StartKeeper)
	third := l.open(t, filter)
	if got, want := addresses(third.Listeners()), addresses(first.Listeners()); !slices.Equal(got, want) {
		t.Errorf("the listeners are at %v, want %v", got, want)
	}
	if got, want := addresses(third.WorkerListeners()), addresses(second.WorkerListeners()); len(got) != 2 || !slices.Equal(got, want) {
		t.Errorf("the worker listeners are at %v, want %v", got, want)
	}
}
