package hostnames

import (
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
)

func threeNames(t *testing.T) *configs.Config {
	cfg, err := configs.Parse("f.yaml", []byte(`
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100, interface: eth0}]
    services:
      - {name: web, ports: [80], legs: 2, stateful: false, servers: [{name: s1, address: A}, {name: s2, address: b}, {name: s3, address: 10.9.0.3}]}
      - {name: admin, ports: [81], legs: 1, servers: [{name: s4, address: c}]}
`), configs.HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

// answers parses "a=10.9.0.1,10.9.0.2 b=10.9.0.3 c=".
func answers(text string) DNSAnswers {
	all := DNSAnswers{}
	for field := range strings.FieldsSeq(text) {
		name, list, _ := strings.Cut(field, "=")
		all[name] = nil
		for address := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
			all[name] = append(all[name], netip.MustParseAddr(address))
		}
	}
	return all
}

func addresses(text string) configs.ResolvedAddresses {
	all := configs.ResolvedAddresses{}
	for name, list := range answers(text) {
		all[name] = list[0]
	}
	return all
}

func TestChoose(t *testing.T) {
	for _, c := range []struct{ name, current, answers, want string }{
		{"the first answer", "", "a=10.9.0.1,10.9.0.2", "a=10.9.0.1"},
		{"the current one of several", "a=10.9.0.2", "a=10.9.0.1,10.9.0.2", "a=10.9.0.2"},
		{"a failed lookup", "a=10.9.0.1", "", "a=10.9.0.1"},
		{"an exchange", "a=10.9.0.1 b=10.9.0.2", "a=10.9.0.2 b=10.9.0.1", "a=10.9.0.2 b=10.9.0.1"},
		{"an address that another name has got", "a=10.9.0.1 b=10.9.0.2", "b=10.9.0.1", "b=10.9.0.1"},
		{"the same, in another service", "a=10.9.0.1 c=10.9.0.2", "c=10.9.0.1", "c=10.9.0.1"},
		{"the same, before the name has vanished", "a=10.9.0.1 c=10.9.0.1", "a= c=10.9.0.1", "c=10.9.0.1"},
		{"a failed lookup of an alias", "a=10.9.0.1 c=10.9.0.1", "c=10.9.0.1", "a=10.9.0.1 c=10.9.0.1"},
		{"a name that has vanished", "a=10.9.0.1", "a=", "a=10.9.0.1"},
		{"two names for one pool", "b=10.9.0.1", "a=10.9.0.1,10.9.0.2 b=10.9.0.1,10.9.0.2", "a=10.9.0.2 b=10.9.0.1"},
		{"unusable answers", "", "a=fd00::1,0.0.0.0,10.9.0.100,10.9.0.3", ""},
	} {
		if got := Choose(threeNames(t), addresses(c.current), answers(c.answers)); !maps.Equal(got, addresses(c.want)) {
			t.Errorf("%s: got %v, want %s", c.name, got, c.want)
		}
	}
}

func TestChooseForReplicas(t *testing.T) {
	cfg, err := configs.Parse("f.yaml", []byte(`
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100, interface: eth0}, {address: "fd09::100", interface: eth0}]
    services:
      - {name: web, ports: [80], legs: 2, stateful: false, servers: [{name: r1, address: a}, {name: r2, address: a}]}
`), configs.HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	const both = "a#r1=10.9.0.2 a#r2=10.9.0.3"
	for _, c := range []struct{ name, current, answers, want string }{
		{"the name grows", "a#r1=10.9.0.2", "a=10.9.0.1,10.9.0.2", "a#r1=10.9.0.2 a#r2=10.9.0.1"},
		{"beyond its servers", both, "a=10.9.0.1,10.9.0.2,10.9.0.3", both},
		{"the name shrinks", both, "a=10.9.0.3", "a#r2=10.9.0.3"},
		{"a failed lookup", both, "", both},
		{"a name that has vanished", both, "a=", both},
		{"one machine with both IP versions", "", "a=10.9.0.1,fd09::1", "a#r1=10.9.0.1"},
		{"a reload removes a replica", "a#r0=10.9.0.1 " + both, "a=10.9.0.1,10.9.0.2,10.9.0.3", both},
		{"a reload renames a replica", "a#old=10.9.0.3 a#r1=10.9.0.2", "a=10.9.0.1,10.9.0.2,10.9.0.3", both},
		{"a reload adds a replica before the first answer", "a=10.9.0.2", "", "a#r1=10.9.0.2"},
	} {
		if got := Choose(cfg, addresses(c.current), answers(c.answers)); !maps.Equal(got, addresses(c.want)) {
			t.Errorf("%s: got %v, want %s", c.name, got, c.want)
		}
	}
}

func TestWatcher(t *testing.T) {
	type step struct {
		after   time.Duration
		answers string // with "!" first, the server of a fails its checks
		want    string
	}
	const s = time.Second
	rotation := []step{{s, "a=10.9.0.2", "a=10.9.0.2"}, {s, "a=10.9.0.1", "a=10.9.0.1"}, {s, "a=10.9.0.2", "a=10.9.0.1"}}
	for name, steps := range map[string][]step{
		"a move counts at once, also back": rotation[:2],
		"a name that rotates stays":        append(slices.Clip(rotation), step{20 * s, "a=10.9.0.4", "a=10.9.0.1"}),
		"unless its server fails":          append(slices.Clip(rotation), step{s, "!a=10.9.0.2", "a=10.9.0.2"}),
		"or its address does not return":   append(slices.Clip(rotation), step{rotationTime, "a=10.9.0.2", "a=10.9.0.2"}),
		"or another name has it":           append(slices.Clip(rotation), step{s, "a=10.9.0.2 c=10.9.0.1", "a=10.9.0.2 c=10.9.0.1"}),
		"rare returns are no rotation":     append(slices.Clip(rotation[:2]), step{rotationTime, "a=10.9.0.2", "a=10.9.0.2"}),
	} {
		now := time.Now()
		var addressSelector AddressSelector
		for i, step := range append([]step{{0, "a=10.9.0.1", "a=10.9.0.1"}}, steps...) {
			now = now.Add(step.after)
			text, isFailing := strings.CutPrefix(step.answers, "!")
			addressSelector.Step(now, threeNames(t), answers(text), map[netip.Addr]bool{addressSelector.Addresses["a"]: isFailing})
			if !maps.Equal(addressSelector.Addresses, addresses(step.want)) {
				t.Errorf("%s: step %d: got %v, want %q", name, i, addressSelector.Addresses, step.want)
			}
			addressSelector = passedOn(t, addressSelector)
		}
	}
}

// passedOn returns a watcher as the next daemon gets it.
func passedOn(t *testing.T, w AddressSelector) (next AddressSelector) {
	encoded, err := json.Marshal(w)
	if err := errors.Join(err, json.Unmarshal(encoded, &next)); err != nil {
		t.Fatal(err)
	}
	return next
}
