package conn

import (
	"testing"
	"time"
)

// The data plane moves Same along with a backup that stays far behind. That is no evidence of equal responses.
func TestHasAgreedNeedsEqualDigests(t *testing.T) {
	var e RawEntry
	e.Conn.Phase = PhaseServing
	e.Conn.Leg[0].State, e.Conn.Leg[1].State = LegEstablished, LegEstablished
	e.Conn.Proof.EqualTo, e.Conn.Client.Acked = 1<<27, 1<<29
	for balance, want := range map[uint64]bool{0: true, 7: false} {
		e.Conn.Proof.Balance = balance
		if got := e.HasAgreed(); got != want {
			t.Errorf("with the balance %d, HasAgreed() = %t, want %t", balance, got, want)
		}
	}
}

// The replies to the gateway's probes and keep-alives are packets, but they do not end a connection's idle time.
func TestOnlyDataEndsIdleTime(t *testing.T) {
	const now = 100_000
	for _, tc := range []struct {
		requestAt, dataAt int64
		want              time.Duration
	}{{80_000, 70_000, 20 * time.Second}, {80_000, 90_000, 10 * time.Second}, {0, 0, 50 * time.Second}} {
		e := RawEntry{OpenedAt: 50_000, SeenAt: 99_000}
		e.Conn.Client.RequestAt, e.Conn.Leg[0].DataAt = tc.requestAt, tc.dataAt
		if c := e.Decode(0, now); c.Idle != tc.want || c.Silence != time.Second {
			t.Errorf("%+v: idle for %v, silent for %v", tc, c.Idle, c.Silence)
		}
	}
}
