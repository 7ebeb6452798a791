package vip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

var (
	front4 = Addr{netip.MustParseAddr("10.9.0.100"), "eth0"}
	front6 = Addr{netip.MustParseAddr("fd09::100"), "eth0"}
)

// inNamespace runs a test in a new network namespace with lo and eth0 up. The namespace ends with the test.
func inNamespace(t *testing.T, f func() error) {
	t.Helper()
	host := labtest.EmptyHost(t)
	if err := host.IP("link add eth0 type veth peer name peer\nlink set peer up\nlink set eth0 up"); err != nil {
		t.Fatal(err)
	}
	if err := host.Do(f); err != nil {
		t.Fatal(err)
	}
}

func ip(args ...string) (string, error) {
	out, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("ip %v: %w: %s", args, err, out)
	}
	return string(out), err
}

func TestEnsureAndRemove(t *testing.T) {
	inNamespace(t, func() error {
		before, err := ip("-o", "addr")
		if err != nil {
			return err
		}
		addrs := []Addr{front4, front6}
		added, err := Ensure(addrs)
		if !slices.Equal(added, addrs) || err != nil {
			t.Errorf("first Ensure: %v, %v", added, err)
		}
		with, err := ip("-o", "addr")
		expectLine(t, with, "lo    inet 10.9.0.100/32 ", "scope global", "valid_lft forever")
		expectLine(t, with, "eth0    inet6 fd09::100/128 ", "nodad", "deprecated", "valid_lft forever", "preferred_lft 0sec")
		if added, err := Ensure(addrs); len(added) > 0 || err != nil {
			t.Errorf("second Ensure: %v, %v", added, err)
		}
		removed, removeErr := Remove(addrs)
		if !slices.Equal(removed, []netip.Addr{front4.IP(), front6.IP()}) || removeErr != nil {
			t.Errorf("Remove: %v, %v", removed, removeErr)
		}
		after, afterErr := ip("-o", "addr")
		if strip(after) != strip(before) {
			t.Errorf("before:\n%s\nafter:\n%s", before, after)
		}
		if removed, err := Remove(addrs); len(removed) > 0 || err != nil {
			t.Errorf("second Remove: %v, %v", removed, err)
		}
		return errors.Join(err, afterErr)
	})
}

func TestEnsureContinuesAfterError(t *testing.T) {
	inNamespace(t, func() error {
		added, err := Ensure([]Addr{{front6.Address, "missing"}, front4})
		if !slices.Equal(added, []Addr{front4}) || !errors.Is(err, ErrNoInterface) {
			t.Errorf("Ensure: %v, %v", added, err)
		}
		return nil
	})
}

// expectLine expects a line of the output that contains all words.
func expectLine(t *testing.T, out string, words ...string) {
	t.Helper()
	for line := range strings.Lines(out) {
		if !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) }) {
			return
		}
	}
	t.Errorf("no line with all of %q in\n%s", words, out)
}

// strip removes the lines of IPv6 link-local addresses, which the kernel adds by itself.
func strip(out string) string {
	var keep []string
	for line := range strings.Lines(out) {
		if !strings.Contains(line, "fe80:") {
			keep = append(keep, line)
		}
	}
	return strings.Join(keep, "")
}

// TestRemoveOthers checks that addresses of a previous configuration are removed, but not an administrator's.
func TestRemoveOthers(t *testing.T) {
	inNamespace(t, func() error {
		old4, old6 := Addr{netip.MustParseAddr("10.9.0.101"), "eth0"}, Addr{netip.MustParseAddr("fd09::101"), "eth0"}
		if _, err := Ensure([]Addr{old4, front4, old6, front6}); err != nil {
			return err
		}
		if _, err := ip("addr", "add", "10.9.0.102/24", "dev", "eth0"); err != nil {
			return err
		}
		for _, want := range [][]netip.Addr{{old4.IP(), old6.IP()}, nil} {
			if removed, err := RemoveOthers([]Addr{front4, front6, {front4.Address, "eth1"}}); err != nil || !slices.Equal(removed, want) {
				t.Errorf("removed %v, %v, want %v", removed, err, want)
			}
		}
		out, err := ip("-o", "addr")
		for _, a := range []string{"10.9.0.100/", "fd09::100/", "10.9.0.102/"} {
			if !strings.Contains(out, a) {
				t.Errorf("%s is gone:\n%s", a, out)
			}
		}
		return err
	})
}

func TestForeignAddressStays(t *testing.T) {
	inNamespace(t, func() error {
		_, err4 := ip("addr", "add", "10.9.0.100/24", "dev", "lo")
		_, err := ip("addr", "add", "10.9.0.100/24", "dev", "eth0")
		_, err6 := ip("addr", "add", "fd09::100/128", "dev", "eth0", "nodad", "preferred_lft", "0")
		if err := errors.Join(err4, err, err6); err != nil {
			return err
		}
		addrs := []Addr{front4, front6}
		if added, err := Ensure(addrs); len(added) > 0 || err != nil {
			t.Errorf("Ensure: %v, %v", added, err)
		}
		if removed, err := Remove(addrs); len(removed) > 0 || err != nil {
			t.Errorf("Remove: %v, %v", removed, err)
		}
		out, err := ip("-o", "addr")
		if !strings.Contains(out, "10.9.0.100/24") || !strings.Contains(out, "fd09::100/128") {
			t.Errorf("an address is gone:\n%s", out)
		}
		return err
	})
}

// TestSameAddressElsewhereStays checks that the same address on another interface is not removed.
func TestSameAddressElsewhereStays(t *testing.T) {
	inNamespace(t, func() error {
		if _, err := ip("addr", "add", "10.9.0.100/24", "dev", "eth0"); err != nil {
			return err
		}
		added, err := Ensure([]Addr{front4})
		if len(added) != 1 || err != nil {
			t.Errorf("Ensure: %v, %v", added, err)
		}
		if removed, err := Remove(added); len(removed) != 1 || err != nil {
			t.Errorf("Remove: %v, %v", removed, err)
		}
		out, err := ip("-o", "addr")
		if strings.Count(out, "10.9.0.100") != 1 {
			t.Errorf("addresses:\n%s", out)
		}
		return err
	})
}

func TestErrorsNameAddressAndInterface(t *testing.T) {
	inNamespace(t, func() error {
		if err := os.WriteFile("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", []byte("1"), 0o644); err != nil {
			return err
		}
		gone := Addr{front4.Address, "eth7"}
		for _, c := range []struct {
			addrs []Addr
			want  []string
			added int
		}{
			{[]Addr{gone}, []string{"10.9.0.100 of eth7", "look up interface eth7"}, 0},
			{[]Addr{front4, front6}, []string{"fd09::100 of eth0", "net.ipv6.conf.eth0.disable_ipv6=0"}, 1},
			{[]Addr{{Interface: "eth0"}}, []string{"invalid address"}, 0},
		} {
			added, err := Ensure(c.addrs)
			for _, want := range c.want {
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("Ensure(%v): %v, want %q in it", c.addrs, err, want)
				}
			}
			if len(added) != c.added {
				t.Errorf("Ensure(%v) added %v", c.addrs, added)
			}
		}
		return nil
	})
}

// TestAddressesAreUsable checks that the kernel accepts connections at the addresses at once, and does not
// prefer them as source addresses.
func TestAddressesAreUsable(t *testing.T) {
	inNamespace(t, func() error {
		if _, err := Ensure([]Addr{front4, front6}); err != nil {
			return err
		}
		for _, a := range []Addr{front4, front6} {
			l, err := net.Listen("tcp", netip.AddrPortFrom(a.Address, 0).String())
			if err != nil {
				return err
			}
			l.Close()
		}
		if _, err := ip("addr", "add", "fd09::1/64", "dev", "eth0", "nodad"); err != nil {
			return err
		}
		out, err := ip("route", "get", "fd09::2")
		if !strings.Contains(out, "src fd09::1 ") {
			t.Errorf("the virtual IP is a source of connections of this host: %s", out)
		}
		return err
	})
}

// TestMappedAddress checks that an IPv4-mapped IPv6 address counts as the IPv4 address.
func TestMappedAddress(t *testing.T) {
	inNamespace(t, func() error {
		mapped := Addr{netip.AddrFrom16(front4.Address.As16()), "eth0"}
		if added, err := Ensure([]Addr{mapped}); len(added) != 1 || err != nil {
			t.Errorf("Ensure: %v, %v", added, err)
		}
		if added, err := Ensure([]Addr{front4}); len(added) != 0 || err != nil {
			t.Errorf("Ensure of the same: %v, %v", added, err)
		}
		if removed, err := Remove([]Addr{front4}); len(removed) != 1 || err != nil {
			t.Errorf("Remove: %v, %v", removed, err)
		}
		return nil
	})
}

// TestEnsureFor checks that addresses expire if their time is not extended.
func TestEnsureFor(t *testing.T) {
	inNamespace(t, func() error {
		addrs := []Addr{front4, front6}
		has := func(want bool) {
			t.Helper()
			if got, err := Has(addrs); got != want || err != nil {
				t.Errorf("has the addresses: %t, %v; want %t", got, err, want)
			}
		}
		has(false)
		if _, err := Ensure(addrs[:1]); err != nil {
			return err
		}
		for range 4 { // 2.4 s in all, which is longer than the addresses last without an extension
			if err := EnsureFor(addrs, time.Second); err != nil {
				return err
			}
			has(true)
			time.Sleep(600 * time.Millisecond)
		}
		for end := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
			out, err := ip("-o", "addr")
			if err != nil || !strings.Contains(out, front4.IP().String()) && !strings.Contains(out, front6.IP().String()) {
				return err
			}
			if time.Now().After(end) {
				return fmt.Errorf("the addresses are still there: %s", out)
			}
		}
	})
}

// TestForeign checks that Foreign finds an administrator's address on any interface.
func TestForeign(t *testing.T) {
	inNamespace(t, func() error {
		if _, err := Ensure([]Addr{front4}); err != nil {
			return err
		}
		if _, err := ip("addr", "add", front6.Address.String()+"/64", "dev", "peer", "nodad"); err != nil {
			return err
		}
		got, err := Foreign([]Addr{front4, front6})
		if !slices.Equal(got, []Addr{front6}) {
			t.Errorf("foreign: %v", got)
		}
		return err
	})
}

// TestLabels checks what old programs see: each label leads to an interface, and an interface's name leads to the host's own address.
func TestLabels(t *testing.T) {
	inNamespace(t, func() error {
		const longest = "enx0123456789ab"
		_, err := ip("link", "set", "peer", "down", "name", longest)
		_, err1 := ip("addr", "add", "10.9.0.1/24", "dev", "eth0")
		_, err2 := ip("addr", "add", "10.9.0.1/24", "dev", longest)
		_, err3 := Ensure([]Addr{front4, {front4.Address.Next(), longest}})
		addrs, err4 := netlink.AddrList(nil, netlink.FAMILY_V4)
		socket, err5 := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
		if err := errors.Join(err, err1, err2, err3, err4, err5); err != nil {
			return err
		}
		defer unix.Close(socket)
		for _, a := range addrs {
			request, _ := unix.NewIfreq(a.Label)
			err := unix.IoctlIfreq(socket, unix.SIOCGIFADDR, request)
			got, _ := request.Inet4Addr()
			isOfInterface := a.Label == "eth0" || a.Label == longest
			if err != nil || isOfInterface && net.IP(got).String() != "10.9.0.1" {
				t.Errorf("the address of %s is %v (%v)", a.Label, got, err)
			}
		}
		return nil
	})
}
