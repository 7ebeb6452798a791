package role

import "time"

// In a planned handover, the successor asks the active gateway for the exact state of the connections. The active gateway
// pauses them for one lease period and replies. The pause starts after the request was sent, so the successor can tell by
// its own clock how long the state stays valid.

// maxHandoverBatches limits the memory for a handover. A regular handover, including its sessions, needs fewer batches.
const maxHandoverBatches = 3072

// handoverState is what a successor has received from its predecessor.
type handoverState struct {
	term        uint64
	requestedAt time.Time
	batches     [][]byte
	hasEnded    bool // the reply is complete, or the successor has stopped waiting
}

// awaitsHandover reports whether this gateway must receive the connections before it acts as the active gateway.
func (m *StateMachine) awaitsHandover() bool {
	if !m.isActive() || m.isServing || m.Predecessor() == "" {
		return false
	}
	return m.handover.term != m.State().Term || !m.handover.hasEnded
}

// requestHandover asks the predecessor for its connections and waits for them for at most half a lease.
func (m *StateMachine) requestHandover(now time.Time) Effect {
	if !m.awaitsHandover() {
		return nil
	}
	if term := m.State().Term; term != m.handover.term {
		m.handover = handoverState{term: term, requestedAt: now}
		return RequestHandover{From: m.Predecessor(), Term: term}
	}
	if now.Sub(m.handover.requestedAt) < m.c.Timeout/2 {
		return nil
	}
	m.handover.hasEnded = true
	return ReportLateHandover{From: m.Predecessor()}
}

// AddHandoverPart keeps a batch of the predecessor's reply. An empty batch ends the reply.
func (m *StateMachine) AddHandoverPart(term uint64, batch []byte) {
	switch h := &m.handover; {
	case h.term != term || h.hasEnded: // the reply is late
	case len(batch) == 0:
		h.hasEnded = true
	case len(h.batches) < maxHandoverBatches:
		h.batches = append(h.batches, batch)
	}
}

// PausedUntil returns the time until which the predecessor is guaranteed to keep the connections paused, provided that it replied to the
// request for the given term. It returns the zero time if that was not the latest request.
func (m *StateMachine) PausedUntil(term uint64) time.Time {
	if term != m.handover.term {
		return time.Time{}
	}
	return m.handover.requestedAt.Add(m.c.Timeout * 3 / 4)
}

// takeHandover returns the received connections, or nil if the predecessor's pause is nearly over. The predecessor could then
// forward packets again before the address has moved, which would make this state wrong.
func (m *StateMachine) takeHandover(now time.Time) [][]byte {
	h := m.handover
	m.handover.batches = nil
	if h.term != m.State().Term || now.After(m.PausedUntil(h.term)) {
		return nil
	}
	return h.batches
}
