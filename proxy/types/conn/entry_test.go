package conn

import "testing"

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
