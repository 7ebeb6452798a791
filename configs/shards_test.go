package configs

import (
	"fmt"
	"strings"
	"testing"
)

// spreadWith returns base with spread, and with further keys of its service.
func spreadWith(sources string, keys ...string) string {
	return svcWith(keys...) + "    spread: true\n    prefer: [g1, g2, g3]\n    source_addresses: [" + sources + "]\n" +
		"cluster: {voters: [g1, g2, g3], join: ['10.9.0.1:7946'], secret_file: /key}\n"
}

const sixShards = "10.6.1.0/30, 10.6.1.4/31"

// Each gateway is preferred for two shards, which have different successors.
func TestShards(t *testing.T) {
	var got []string
	for _, s := range parse(t, spreadWith("fd06::/126, fd06::4/127, "+sixShards, "stateful: true")).Shards() {
		got = append(got, fmt.Sprintln(s.Name, s.Addresses[1].Address, s.Prefer, s.Preempt, s.NeedsLease()))
	}
	equal(t, "shards", strings.Join(got, ""), `front fd06:: [g1 g2 g3] true true
front@10.6.1.1 fd06::1 [g2 g3 g1] true false
front@10.6.1.2 fd06::2 [g3 g1 g2] true false
front@10.6.1.3 fd06::3 [g1 g3 g2] true false
front@10.6.1.4 fd06::4 [g2 g1 g3] true false
front@10.6.1.5 fd06::5 [g3 g2 g1] true false
`)
}

func TestErrorsOfSpread(t *testing.T) {
	changed := func(old, new string) string { return strings.Replace(spreadWith(sixShards), old, new, 1) }
	for want, file := range map[string]string{
		"needs a cluster":               top("    spread: true"),
		"needs prefer":                  changed("prefer: [g1, g2, g3]", ""),
		"g4 is not in cluster.voters":   changed("prefer: [", "prefer: [g4, "),
		"give 10.9.0.101 a virtual IP":  changed("eth0}", "eth0}, {address: 10.9.0.101, interface: eth0}"),
		"service web has port 7947":     changed("[80]", "[7000-8000]"),
		"no address of this IP version": changed("10.9.0.12", "'fd00::12'"),
		"needs source_addresses":        spreadWith(""),
		"2 shards for 3 gateways":       spreadWith("10.6.1.0/31"),
		"5 gateways, but":               changed("prefer: [", "prefer: [g4, g5, "),
		"17 shards":                     spreadWith("10.6.1.0/28, 10.6.2.0"),
		"4 IPv4 and 2 IPv6 addresses":   spreadWith("10.6.1.0/30, fd06::/127"),
	} {
		if _, err := Parse("f.yaml", []byte(file), HostChecks{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestWarningsOfSpread(t *testing.T) {
	for key, want := range map[string]string{
		"":                         "",
		"maxconn: 30":              "maxconn is a soft limit",
		"stateful: true":           "does not spread, because it is stateful",
		"rejoin: manual":           "does not spread, because with rejoin",
		"source: client":           "does not spread, because with source",
		"listen: 10.7.0.1":         "does not spread, because its listen",
		"accept_proxy: [10.8.0.1]": "does not spread, because with accept_proxy",
		"legs: 2\n        stateful: false\n      - {name: data, ports: [81], stateful: true, " + two + "}": "web does not spread, because a stateful service",
	} {
		got := strings.Join(parse(t, spreadWith(sixShards, key)).Warnings, "\n")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q warns %q, want %q", key, got, want)
		}
	}
}
