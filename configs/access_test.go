package configs

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

func withAccess(keys string) string {
	return "services:\n  - {name: a, ports: [80], legs: 1, servers: [{name: s1, address: 10.9.0.11}],\n     " + keys + "}\n"
}

func TestAccessLists(t *testing.T) {
	const office = "# office\r\n10.1.2.3/16 # with host bits\r\n\r\n 10.1.5.0/24\r\n::ffff:192.0.2.0/120\r\n172.16.0.0/255.240.0.0\r\nfd00::/64"
	for _, text := range []string{office, "\ufeff" + office, inUTF16(office, true)} {
		keys := fmt.Sprintf("allow: [%s, 10.1.0.0/17], deny: [10.1.5.5], maxrate_per_client: 30/m", savedAs(t, text))
		c, err := Parse("f.yaml", []byte(withAccess(keys)), HostChecks{Files: true})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range c.Services() {
			equal(t, "allow", fmt.Sprint(s.Access.Allow), "[10.1.0.0/16 172.16.0.0/12 192.0.2.0/24 fd00::/64]")
			equal(t, "rate", s.MaxRatePerClient, Rate{30, time.Minute})
			for client, want := range map[string]bool{
				"10.1.255.255": true, "10.2.0.0": false, "10.1.5.5": false, "::ffff:10.1.5.5": false, "::ffff:10.1.5.6": true,
				"fd00::1%eth0": true, "fd00:0:0:1::": false, "::1": false, "1.1.1.1": false,
			} {
				equal(t, client, s.Access.Admits(addr(client)), want)
			}
		}
	}
}

func TestAccessErrors(t *testing.T) {
	wrong := savedAs(t, "10.0.0.1\n10.0.0.2 10.0.0.3\n")
	for keys, want := range map[string]string{
		"allow: []":                 "is empty, so nobody",
		"allow: ":                   "allow",
		"allow: [office.lst]":       "absolute path",
		"deny: [10.0.0.0/33]":       "deny[0]",
		"deny: [/missing/list]":     "/missing/list",
		"deny: [" + wrong + "]":     wrong + ":2: expected one IP address",
		"maxrate_per_client: 5":     "such as 5/s",
		"maxrate_per_client: 0/s":   "such as 5/s",
		"maxrate_per_client: 5/day": "such as 5/s",

		"deny: [" + savedAs(t, "# old Mac\r10.0.0.1\r") + "]": "CR alone",
	} {
		if got := errorOf(withAccess(keys)); !strings.Contains(got, want) || !strings.HasPrefix(got, "f.yaml:3: ") {
			t.Errorf("%s: error %q, want %q", keys, got, want)
		}
	}
}

// FuzzClients checks that a set of parsed entries contains an address exactly if one of the entries does.
func FuzzClients(f *testing.F) {
	f.Add("10.0.0.0/8 10.1.0.0/255.255.0.0 ::ffff:11.0.0.0/104 ::/1 x", "11.2.3.4")
	f.Fuzz(func(t *testing.T, entries, text string) {
		var all []netip.Prefix
		for entry := range strings.FieldsSeq(entries) {
			if p := parseClients(entry); p.IsValid() {
				all = append(all, p)
			}
		}
		client := parseClients(text).Addr()
		want := slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(client) })
		equal(t, "contains", NewAddressSet(all).Contains(client), want)
	})
}
