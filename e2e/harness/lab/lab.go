// Package lab builds a small network on one machine, with real kernels: each host is a network
// namespace, and the switches (Linux bridges) between them are in one more. Tests start programs
// in the hosts, break or delay cables, and capture packets.
//
//	l, err := lab.New(lab.Options{Hosts: lab.Standard("client", "g1", "s1")})
//	defer l.Close()
//	err = l.Host("s1").IP("route add 10.1.0.0/16 via 10.9.0.1")
//	p, err := l.Host("s1").Start(exec.Command("nginx", ...))
//
// An operator enters a host with `ip netns exec`, for example sttcp-4711-1-s1: 4711 is the process
// that built the lab. In a test, package labtest closes the lab at the end. If a process is killed,
// the next New on the machine removes its labs.
package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Options describe the lab that New builds.
type Options struct {
	Hosts []Spec
	// NoOffloads switches checksum and segmentation offloads off, so that each frame is one real
	// packet with a real checksum.
	NoOffloads bool
	// Cards has no effect with NoOffloads.
	Cards Cards
	// CongestionControl is the hosts' algorithm; empty is the kernel's default.
	CongestionControl string
	// Interfaces are commands of ip(8) that make the interface eth%[1]d from the network card card%[1]d, such
	// as a VLAN. By default the card itself is the interface.
	Interfaces string
}

// Lab is a network of hosts.
type Lab struct {
	// Dir is a directory for the programs' files. Close removes it.
	Dir   string
	Hosts []*Host
	// TracesAll makes the gateways that package rig starts keep their last steps in the flight recorder.
	TracesAll bool

	opt     Options
	net     *Host      // namespace with the bridges
	bridges []int      // the networks that have one
	sockets []*os.File // of the relays of paths
}

// namespaceDir has a file for each named network namespace, see ip-netns(8).
const namespaceDir = "/run/netns/"

// labs counts the labs of this process.
var labs atomic.Int64

// New builds a lab. It needs root.
func New(opt Options) (*Lab, error) {
	sweep()
	id := fmt.Sprintf("sttcp-%d-%d", os.Getpid(), labs.Add(1))
	l := &Lab{Dir: filepath.Join(os.TempDir(), id), opt: opt}
	if err := l.build(); err != nil {
		return nil, errors.Join(fmt.Errorf("build lab: %w", err), l.Close())
	}
	return l, nil
}

func (l *Lab) build() (err error) {
	// Dir becomes a mount point, so that Close can detach it with everything that is mounted below.
	err = errors.Join(os.Mkdir(l.Dir, 0o755), os.Chmod(l.Dir, 0o755), unix.Mount(l.Dir, l.Dir, "", unix.MS_BIND, ""),
		unix.Mount("", l.Dir, "", unix.MS_PRIVATE, ""))
	if err != nil {
		return err
	}
	if len(l.opt.Hosts) == 0 {
		return nil // no host needs a switch
	}
	if l.net, err = l.addNamespace("net"); err != nil {
		return err
	}
	if err := l.net.Sysctl("net.ipv6.conf.default.disable_ipv6=1"); err != nil {
		return err
	}
	_ = l.net.Sysctl("net.bridge.bridge-nf-call-iptables=0", "net.bridge.bridge-nf-call-ip6tables=0") // fails if br_netfilter is not loaded
	for _, s := range l.opt.Hosts {
		if _, err := l.addHost(s); err != nil {
			return fmt.Errorf("add %s: %w", s.Name, err)
		}
	}
	return l.waitCables()
}

// AddHost adds a host to a lab that has at least one.
func (l *Lab) AddHost(s Spec) (*Host, error) {
	h, err := l.addHost(s)
	if err != nil {
		return nil, fmt.Errorf("add %s: %w", s.Name, err)
	}
	return h, l.waitCables()
}

func (l *Lab) waitCables() error {
	return Until(context.Background(), "all cables to carry packets", func() error {
		err := l.net.running()
		for _, h := range l.Hosts {
			err = errors.Join(err, h.running())
		}
		return err
	})
}

// running returns nil if all interfaces that are up have a carrier.
func (h *Host) running() error {
	return h.Do(func() error {
		list, err := net.Interfaces()
		for _, i := range list {
			if i.Flags&(net.FlagUp|net.FlagRunning) == net.FlagUp {
				err = errors.Join(err, fmt.Errorf("%s of %s has no carrier", i.Name, h.Name))
			}
		}
		return err
	})
}

// AddEmptyHost adds a host without cables, for a test that builds its own interfaces. Only its loopback interface is
// up, and its settings are those that the kernel gives a new namespace. The name must be unique in the lab.
func (l *Lab) AddEmptyHost(name string) (*Host, error) {
	h, err := l.addNamespace(name)
	if err != nil {
		return nil, err
	}
	l.Hosts = append(l.Hosts, h)
	return h, h.IP("link set lo up")
}

// addNamespace makes a host without interfaces.
func (l *Lab) addNamespace(name string) (*Host, error) {
	h := &Host{Name: name, Namespace: filepath.Base(l.Dir) + "-" + name, Lab: l}
	if out, err := exec.Command("ip", "netns", "add", h.Namespace).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("add namespace: %w: %s", err, out)
	}
	return h, nil
}

// allowCongestionControl lets other namespaces choose an algorithm.
func allowCongestionControl(name string) error {
	const file = "/proc/sys/net/ipv4/tcp_allowed_congestion_control"
	allowed, err := os.ReadFile(file)
	if err != nil || strings.Contains(string(allowed), name) {
		return err
	}
	return os.WriteFile(file, append([]byte(name+" "), allowed...), 0) // the kernel stops reading at the newline
}

// Host returns a host by its name, nil if there is none.
func (l *Lab) Host(name string) *Host {
	for _, h := range l.Hosts {
		if h.Name == name {
			return h
		}
	}
	return nil
}

// Close ends all programs and removes everything that the lab made.
func (l *Lab) Close() error {
	for _, s := range l.sockets {
		_ = s.Close() // fails if the lab was closed before
	}
	return remove(filepath.Base(l.Dir))
}

func remove(id string) error {
	var errs []error
	list, _ := filepath.Glob(namespaceDir + id + "-*") // the pattern is correct
	for _, path := range list {
		h := Host{Namespace: filepath.Base(path)}
		errs = append(errs, h.KillAll(), netns.DeleteNamed(h.Namespace))
	}
	dir := filepath.Join(os.TempDir(), id)
	_ = unix.Unmount(dir, unix.MNT_DETACH) // fails if it was never mounted
	if err := errors.Join(append(errs, os.RemoveAll(dir))...); err != nil {
		return fmt.Errorf("remove lab %s: %w", id, err)
	}
	return nil
}

// sweep removes the labs of processes that have died.
func sweep() {
	list, _ := filepath.Glob(filepath.Join(os.TempDir(), "sttcp-*-*")) // the pattern is correct
	for _, dir := range list {
		var pid, n int
		id := filepath.Base(dir)
		if _, err := fmt.Sscanf(id, "sttcp-%d-%d", &pid, &n); err == nil && unix.Kill(pid, 0) == unix.ESRCH {
			_ = remove(id) // another process may remove it at the same time
		}
	}
}

// Until calls cond until it returns nil, or ctx ends. Without a deadline it waits a minute.
func Until(ctx context.Context, what string, cond func() error) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Minute)
		defer cancel()
	}
	for start := time.Now(); ; {
		err := cond()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w; last: %w", what, ctx.Err(), err)
		case <-time.After(min(max(time.Since(start)/8, time.Millisecond), 50*time.Millisecond)):
		}
	}
}
