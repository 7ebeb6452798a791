package intercept

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
)

// guard makes the gateway intercept port 80 for a service with access keys.
func (l tableLab) guard(t *testing.T, s serviceAccess) {
	t.Helper()
	s.name, s.to = "web", []Destination{to("10.9.0.1", 80, 80), to("fd09::1", 80, 80)}
	in(t, l.gateway, func() error { return l.setTable(s.to, nil, newAccessRules([]serviceAccess{s})) })
}

func addressSet(prefixes string) configs.AddressSet {
	var all []netip.Prefix
	for p := range strings.FieldsSeq(prefixes) {
		all = append(all, netip.MustParsePrefix(p))
	}
	return configs.NewAddressSet(all)
}

// The client has the addresses 10.9.0.10 and fd09::10.
func TestEdgesOfPrefixes(t *testing.T) {
	l := newTableLab(t)
	for prefixes, isListed := range map[string]bool{
		"0.0.0.0/0 ::/0": true,
		"10.9.0.10/32 fd09::10/128 255.255.255.255/32":      true,
		"10.9.0.8/31 10.9.0.10/31 fd09::/124 fd09::10/124":  true,
		"10.0.0.0/8 10.9.0.0/29 8000::/1 fd09::/126":        true,
		"10.9.0.8/31 10.9.0.11/32 fd09::/124 fd09::11/128":  false,
		"0.0.0.0/5 128.0.0.0/1 ::/1 ffff::/16 10.9.0.12/30": false,
	} {
		t.Log(prefixes)
		l.guard(t, serviceAccess{lists: configs.AccessLists{HasAllow: true, Allow: addressSet(prefixes)}})
		l.expect(t, isListed, "10.9.0.1:80", "[fd09::1]:80")
		l.guard(t, serviceAccess{lists: configs.AccessLists{Deny: addressSet(prefixes)}})
		l.expect(t, !isListed, "10.9.0.1:80", "[fd09::1]:80")
	}
	in(t, l.gateway, func() error {
		chains, err := RefusingChains()
		if len(chains) > 0 {
			t.Errorf("the gateway's own table is blamed: %q", chains)
		}
		return err
	})
}

func TestLargeList(t *testing.T) {
	l := newTableLab(t)
	for _, last := range []string{"10.9.0.10/32", "fd09::10/128"} {
		client := netip.MustParsePrefix(last)
		all := []netip.Prefix{client}
		for i := range 100_000 { // no two of them are adjacent
			b := make(net.IP, client.Addr().BitLen()/8)
			b[0], b[1], b[2] = byte(11+i>>15), byte(i>>7), byte(i<<1)
			address, _ := netip.AddrFromSlice(b)
			all = append(all, netip.PrefixFrom(address, 24))
		}
		began := time.Now()
		l.guard(t, serviceAccess{lists: configs.AccessLists{Deny: configs.NewAddressSet(all)}})
		t.Logf("100,000 prefixes like %v took %v", all[1], time.Since(began))
		l.expect(t, client.Addr().Is6(), "10.9.0.1:80")
		l.expect(t, client.Addr().Is4(), "[fd09::1]:80")
	}
}

func TestFullRateSet(t *testing.T) {
	l := newTableLab(t)
	l.guard(t, serviceAccess{rate: configs.Rate{Count: 1, Period: time.Hour}})
	in(t, l.gateway, func() error {
		conn, next := new(nftables.Conn), netip.MustParseAddr("100.64.0.0")
		var err error
		for range clientnet.RatedClients / perMessage {
			var elements []nftables.SetElement
			for ; len(elements) < perMessage; next = next.Next() {
				elements = append(elements, nftables.SetElement{Key: next.AsSlice()})
			}
			err = errors.Join(err, conn.SetAddElements(&nftables.Set{Table: newTable(), Name: "rate4-web"}, elements), conn.Flush())
		}
		return err
	})
	l.expect(t, true, "10.9.0.1:80", "10.9.0.1:80", "10.9.0.1:80", "[fd09::1]:80")
	l.expect(t, false, "[fd09::1]:80")
}

func TestManyGuardedServices(t *testing.T) {
	l := newTableLab(t)
	var services []serviceAccess
	var all []Destination
	lists := configs.AccessLists{Deny: addressSet("fd09::10/128")}
	for port := uint16(1); port <= 1000; port++ {
		s := serviceAccess{name: fmt.Sprintf("%064d", port), lists: lists, rate: configs.Rate{Count: 5, Period: time.Second}}
		s.to = []Destination{to("10.9.0.1", port, port), to("fd09::1", port, port)}
		services, all = append(services, s), append(all, s.to...)
	}
	in(t, l.gateway, func() error { return l.setTable(all, nil, newAccessRules(services)) })
	l.expect(t, true, "10.9.0.1:1000")
	l.expect(t, false, "[fd09::1]:1000")
	in(t, l.gateway, func() error {
		got, err := l.TakeRefused()
		want := Refused{Service: services[999].name, Reason: clientnet.Denied, Count: 1, Client: netip.MustParseAddr("fd09::10")}
		if len(got) != 1 || got[0] != want {
			t.Errorf("refused %v, want %v", got, want)
		}
		return err
	})
}
