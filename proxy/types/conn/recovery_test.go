package conn

import (
	"strings"
	"testing"
)

// A recovery begins at 1 s. The timer runs every 300 ms, unless the daemon stalls.
func TestRecoveryTimer(t *testing.T) {
	const second, never = 1000, 1 << 40
	for name, tc := range map[string]struct {
		aliveFrom, aliveTo int64 // the server passes its checks
		clientFrom         int64 // the client replies
		stall              int64 // between two runs of the timer
		want               string
		wantAfter          int64 // earliest time of the timeout
	}{
		"a working server ignores the probes": {0, never, 0, 0, "pppp!", 5 * second},
		"the server is down":                  {never, never, 0, 0, "pppp!", 121 * second},
		"the server dies during the probes":   {0, 2 * second, 0, 0, "pppp!", 121 * second},
		"the server returns late":             {60 * second, never, 0, 0, "pppp!", 64 * second},
		"the client is silent":                {0, never, never, 0, "pppp", 0},
		"the client speaks late":              {0, never, 300 * second, 0, "pppppppp!", 304 * second},
		"the daemon stalls":                   {0, never, 0, 20 * second, "pppp!", 80 * second},
	} {
		var timer RecoveryTimer
		var got strings.Builder
		c := RawConn{OpenedAt: second}
		c.Leg[0].State, c.Leg[0].Awaited, c.Leg[0].AwaitedAt = LegRecovering, 1, second
		for now := int64(second); now < 400*second && !strings.HasSuffix(got.String(), "!"); now += 300 + tc.stall {
			var aliveAt [2]int64
			if now >= tc.aliveFrom {
				aliveAt[0] = min(now, tc.aliveTo)
			}
			if now >= tc.clientFrom {
				c.Client.CheckedAt = now
			}
			command := timer.Next(&c, aliveAt, now)
			got.WriteString(map[CommandKind]string{CommandProbe: "p", CommandRecoveryTimeout: "!"}[command])
			if command == CommandRecoveryTimeout && now < tc.wantAfter {
				t.Errorf("%s: the timeout comes at %d ms, want at least %d ms", name, now, tc.wantAfter)
			}
		}
		if got.String() != tc.want {
			t.Errorf("%s: the probes (p) and the timeout (!) are %q, want %q", name, got.String(), tc.want)
		}
	}
}
