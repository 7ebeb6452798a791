package configs

import (
	"fmt"
	"strings"
	"testing"
)

func withSources(list string) string { return top("    source_addresses: [" + list + "]") }

func TestSourceAddresses(t *testing.T) {
	v := parse(t, withSources("10.9.0.104/31, 10.9.0.7")).VirtualIPs[0]
	equal(t, "addresses", fmt.Sprint(v.Sources()), "[10.9.0.104 10.9.0.105 10.9.0.7]")
	for list, want := range map[string]string{
		"10.9.0.104/24":             "write 10.9.0.0/24, or 10.9.0.104 alone",
		"10.9.1.0/24":               "more than 127 addresses",
		"fd00::/64":                 "more than 127 addresses",
		"fd00::104":                 "no address of this IP version",
		"127.0.0.2":                 "expected an IP address, or a prefix",
		"10.9.0.96/28":              "10.9.0.100 is already used",
		"10.9.0.104/30, 10.9.0.105": "source_addresses[1]: 10.9.0.105 is already used",
		"10.9.0.8/30":               "10.9.0.11 belongs to virtual IP front",
	} {
		if _, err := Parse("f.yaml", []byte(withSources(list)), HostChecks{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", list, err, want)
		}
	}
}

func TestWarningOfTooFewPorts(t *testing.T) {
	for more, want := range map[string]string{
		"":                                      "need 4 addresses towards the servers, with 30720 ports each, but the virtual IPs have 1",
		"    source_addresses: [10.9.0.104/31]": "have 3, which is enough for 92160; add 1 to source_addresses",
		"    source_addresses: [10.9.0.104/30]": "",
		"        source: client":                "",
	} {
		got := strings.Join(parse(t, sub("name: g1", "name: g1, max_connections: 100000")+more+"\n").Warnings, "\n")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q warns %q, want %q", more, got, want)
		}
	}
}
