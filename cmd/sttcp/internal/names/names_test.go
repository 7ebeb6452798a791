package names

import (
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
)

func twoNames(t *testing.T) *configs.Config {
	cfg, err := configs.Parse("f.yaml", []byte(`
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100, interface: eth0}]
    services: [{name: web, ports: [80], servers: [{name: s1, address: A}, {name: s2, address: b}, {name: s3, address: 10.9.0.3}]}]
`), configs.Host{})
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

// answers parses "a=10.9.0.1,10.9.0.2 b=10.9.0.3".
func answers(text string) Answers {
	all := Answers{}
	for _, field := range strings.Fields(text) {
		name, list, _ := strings.Cut(field, "=")
		for address := range strings.SplitSeq(list, ",") {
			all[name] = append(all[name], netip.MustParseAddr(address))
		}
	}
	return all
}

func addresses(text string) configs.Addresses {
	all := configs.Addresses{}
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
		{"two names for one pool", "b=10.9.0.1", "a=10.9.0.1,10.9.0.2 b=10.9.0.1,10.9.0.2", "a=10.9.0.2 b=10.9.0.1"},
		{"unusable answers", "", "a=fd00::1,0.0.0.0,10.9.0.100,10.9.0.3", ""},
	} {
		if got := Choose(twoNames(t), addresses(c.current), answers(c.answers)); !maps.Equal(got, addresses(c.want)) {
			t.Errorf("%s: got %v, want %s", c.name, got, c.want)
		}
	}
}

func TestWatcher(t *testing.T) {
	watcher, start := NewWatcher(twoNames(t), addresses("a=10.9.0.1")), time.Now()
	for _, step := range []struct {
		name      string
		at        time.Duration
		answers   string
		isFailing bool
		want      string
	}{
		{"a failing server without news", 0, "a=10.9.0.1", true, ""},
		{"a healthy server stays", time.Second, "a=10.9.0.2", false, ""},
		{"its address returns", 2 * time.Second, "a=10.9.0.1", false, ""},
		{"so its time begins anew", 2 * keepObsolete, "a=10.9.0.2", false, ""},
		{"a failing server moves at once", 2*keepObsolete + time.Second, "a=10.9.0.2", true, "a=10.9.0.2"},
		{"a healthy one later", 3 * keepObsolete, "a=10.9.0.2", false, "a=10.9.0.2"},
	} {
		got := watcher.Step(start.Add(step.at), answers(step.answers), map[string]bool{"a": step.isFailing})
		if !maps.Equal(got, addresses(step.want)) {
			t.Errorf("%s: got %v, want %q", step.name, got, step.want)
		}
	}
}
