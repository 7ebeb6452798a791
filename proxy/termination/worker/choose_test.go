package worker

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// chooser returns a function that applies settings, and then returns the names of the servers for a client.
func chooser(plane *recorder) func(client int, settings *control.Service) string {
	s := newService(control.ServiceSetup{}, plane, newOutbox(), slog.Default())
	return func(client int, settings *control.Service) (names string) {
		s.apply(settings)
		from := netip.AddrFrom4([4]byte{10, 0, byte(client >> 8), byte(client)})
		for _, server := range s.Choose(conn.RealClient{From: netip.AddrPortFrom(from, 1)}) {
			names += server.Name
		}
		return names
	}
}

func TestChoose(t *testing.T) {
	const up, down, drained, out = conn.ServerUp, conn.ServerDown, conn.ServerDrained, conn.ServerOut
	choose := chooser(&recorder{})
	for want, states := range map[string][]conn.ServerState{
		"ba": {up, up}, "a": {up, down}, "b": {drained, up}, "bc": {out, down, down}, "": {out, drained},
	} {
		if got := choose(1, settingsWith(configs.BalancePrimary, states...)); got != want {
			t.Errorf("%v: got %q, want %q", states, got, want)
		}
	}
	inTurn, choose := settingsWith(configs.BalanceRoundRobin, up, up), chooser(&recorder{})
	if choose(1, inTurn)+choose(1, inTurn) != "abba" {
		t.Error("the servers do not take turns")
	}
	primaries := map[byte]bool{}
	for host := range 30 {
		all := choose(host, settingsWith(configs.BalanceSource, up, up, up))
		primaries[all[0]] = true
		if rest := choose(host, settingsWith(configs.BalanceSource, up, down, up)); rest != strings.ReplaceAll(all, "b", "") {
			t.Errorf("the loss of b changes %s to %s", all, rest)
		}
	}
	if len(primaries) != 3 {
		t.Errorf("only %d servers are primaries", len(primaries))
	}
}

func TestChooseByWeight(t *testing.T) {
	const clients = 1000
	for balance, spread := range map[configs.Balance]int{
		configs.BalanceRoundRobin: 0, configs.BalanceLeastConn: 0, configs.BalanceSource: 40,
	} {
		plane, settings := &recorder{}, settingsWith(balance, conn.ServerUp, conn.ServerUp, conn.ServerUp)
		settings.Servers[0].Weight, settings.Servers[2].Weight = 4, 0
		choose := chooser(plane)
		for client := range clients {
			plane.legs[choose(client, settings)[0]-'a']++
		}
		if n := plane.legs[1]; n < clients/5-spread || n > clients/5+spread || plane.legs[2] != 0 { // three standard deviations
			t.Errorf("%v: the weights 4, 1 and 0 get %v primaries", balance, plane.legs[:3])
		}
	}
}

func TestChooseWithBackupAndLimits(t *testing.T) {
	settings := settingsWith(configs.BalanceLeastConn, conn.ServerUp, conn.ServerUp, conn.ServerUp)
	settings.Servers[0].IsBackup, settings.Servers[1].MaxLegs, settings.Servers[2].MaxLegs = true, 2, 5
	for want, legs := range map[string][8]int{"cba": {0, 1, 0}, "bca": {0, 1, 4}, "ca": {0, 2, 4}, "b": {0, 2, 5}} {
		if got := chooser(&recorder{legs: legs})(1, settings); got != want {
			t.Errorf("with the legs %v: got %q, want %q", legs[:3], got, want)
		}
	}
}
