package controller

import (
	"testing"

	"sttcp/proxy/types/conn"
)

// Only a round that has begun after the question counts, and only for the version that was asked about.
func TestConfirmations(t *testing.T) {
	c, early, late := newJoinBarrier(), conn.ID{Slot: 1}, conn.ID{Slot: 2}
	if c.isConfirmed(early, 7) || len(c.wanted) == 0 {
		t.Fatal("the first question asks for no round")
	}
	c.round(func() {
		if c.isConfirmed(early, 7) || c.isConfirmed(late, 7) {
			t.Error("a round counts before its end")
		}
	})
	if !c.isConfirmed(early, 7) || c.isConfirmed(late, 7) {
		t.Error("the first round must confirm only the early connection")
	}
	c.round(func() {})
	if !c.isConfirmed(late, 7) || c.isConfirmed(early, 8) {
		t.Error("the second round must confirm only the version that was asked about")
	}
}
