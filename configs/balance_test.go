package configs

import (
	"strings"
	"testing"
)

func TestBalanceInForce(t *testing.T) {
	two, three := []Server{{Weight: 1}, {Weight: 1}}, []Server{{Weight: 1}, {Weight: 1}, {Weight: 1}}
	for _, c := range []struct {
		service Service
		want    Balance
		note    string
	}{
		{Service{Legs: 2, Servers: two}, BalancePrimary, ""},
		{Service{Legs: 2, Servers: []Server{{Weight: 3}, {Weight: 1}}}, BalancePrimary, "to use the weights"},
		{Service{Legs: 2, Servers: two, Balance: BalanceLeastConn}, BalanceLeastConn, ""},
		{Service{Legs: 2, Servers: three}, BalanceSource, "the client's address chooses"},
		{Service{Legs: 2, Servers: three, Balance: BalanceSource}, BalanceSource, ""},
		{Service{Legs: 1, Servers: three}, BalanceRoundRobin, ""},
		{Service{Legs: 2, Servers: two, Stateful: true}, BalancePrimary, ""},
		{Service{Legs: 2, Servers: two, Stateful: true, Balance: BalanceSource}, BalancePrimary, ""},
	} {
		got, note := c.service.BalanceInForce(), c.service.BalanceNote()
		hasRightNote := strings.Contains(note, c.note) && (note == "") == (c.note == "")
		if got != c.want || !hasRightNote {
			t.Errorf("%+v: %s with the note %q, want %s with %q", c.service, got, note, c.want, c.note)
		}
	}
}

func TestBalanceKeysWithoutEffect(t *testing.T) {
	stateful := svcWith("stateful: true")
	for key, file := range map[string]string{
		"servers[1].weight":  strings.Replace(stateful, "10.9.0.12", "10.9.0.12, weight: 0", 1),
		"servers[1].backup":  strings.Replace(stateful, "10.9.0.12", "10.9.0.12, backup: true", 1),
		"maxconn":            svcWith("ssh: {host_keys: [/key]}", "legs: 1", "maxconn: 5"),
		"maxconn_per_client": svcWith("ssh: {host_keys: [/key]}", "legs: 1", "maxconn_per_client: 5"),
	} {
		if _, err := Parse("f.yaml", []byte(file), HostChecks{}); err == nil || !strings.Contains(err.Error(), key+": ") {
			t.Errorf("%s: got %v, want an error about it", key, err)
		}
	}
}
