package intercept

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

const operators = `
table inet a {
	chain banned { tcp dport 9 drop; }
	chain undecodable { meta l4proto tcp ct original proto-dst 2222 accept; ct reply packets 9 drop; }
	chain harmless { meta l4proto tcp ct original proto-dst 2222 accept; }
	chain in { type filter hook input priority 0; policy drop; tcp dport 80 accept; }
}
table ip a {
	chain pre { type filter hook prerouting priority 0; ip saddr 192.0.2.1 drop; }
	chain out { type filter hook output priority 0; policy drop; }
}
table ip b {
	chain dnat_ { type nat hook prerouting priority -100; tcp dport 80 dnat to 172.17.0.2; }
	chain local { tcp dport 81 redirect to 8081; }
	chain source { snat to 192.0.2.2; }
}
table ip6 a {
	chain in { type filter hook input priority 0; tcp dport 80 accept; }
}`

func TestRefusingChains(t *testing.T) {
	l, file := newLab(t), filepath.Join(t.TempDir(), "rules")
	if err := os.WriteFile(file, []byte(operators), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "ip netns exec "+l.gateway+" nft -f "+file)
	want := []string{"inet a banned", "inet a in", "inet a undecodable", "ip a pre", "ip b dnat_", "ip b local"}
	if _, err := exec.LookPath("iptables-nft"); err == nil { // Docker uses it
		run(t, "ip netns exec "+l.gateway+" iptables-nft -t nat -A PREROUTING -j DNAT --to-destination 172.17.0.2")
		want = append(want, "ip nat PREROUTING")
	}
	in(t, l.gateway, func() error {
		got, err := RefusingChains()
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}
