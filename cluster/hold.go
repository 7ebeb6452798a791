package cluster

import (
	"sync"
	"time"

	"sttcp/cluster/membership"
	"sttcp/cluster/role"
)

// An active gateway that was cut off forwards nothing until it knows that it has not been replaced (election/hold.go). This file
// collects the evidence, and pauses the data plane.

// questionsPerHeartbeat is how often a gateway asks its rivals. Clients pause for up to one such interval after the end of an outage.
const questionsPerHeartbeat = 16

// expectRequest tells the elections if a standby's next request for a sync promise is late. Gossip would often notice an outage only
// after that standby has taken over.
func (l *LocalNode) expectRequest(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	received, patience := l.receivers[node], l.syncPromiseLength()/2
	if received.nextRequest != nil {
		received.nextRequest.Reset(patience)
		return
	}
	received.nextRequest = time.AfterFunc(patience, func() {
		l.notifyAll(func(machine *role.StateMachine) { machine.SetPeerLate(now(), node) })
	})
}

func hasRivals(machine *role.StateMachine) bool { return len(machine.Rivals()) > 0 }

// whileRivals calls f at an interval with the elections that have rivals, until the node is closed. It sleeps while there are none.
func (l *LocalNode) whileRivals(wake <-chan struct{}, interval time.Duration, f func([]*ShardElection)) {
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-wake:
		}
		for l.ctx.Err() == nil {
			elections := l.electionsWhere(hasRivals)
			if len(elections) == 0 {
				break
			}
			next := time.After(interval)
			f(elections)
			select {
			case <-l.ctx.Done():
			case <-next:
			}
		}
	}
}

// checkIsolation tells some elections whether this host reaches a server. The check is longer than a standby's, so that a few lost packets
// do not pause a gateway whose standby has died. It still ends before a standby can take over.
func (l *LocalNode) checkIsolation(elections []*ShardElection) {
	round := l.newRound(toleratedOutage(l.timing()) / 2)
	for _, e := range elections {
		round.timeout = max(round.timeout, e.serverTimeout())
	}
	began := now()
	var checking sync.WaitGroup
	for _, e := range elections {
		checking.Go(func() {
			hasReply := e.anyServerReplies(round)
			if l.ctx.Err() != nil { // the attempts were cancelled
				return
			}
			if !hasReply {
				e.toServers.doubt()
			}
			e.notify(func(machine *role.StateMachine) { machine.SetServersReached(now(), began, hasReply) })
		})
	}
	checking.Wait()
}

// askRivals asks the rivals of some elections for their terms.
func (l *LocalNode) askRivals(elections []*ShardElection) {
	questions := map[string]map[string]uint64{}
	for _, e := range elections {
		e.mu.Lock()
		for rival := range e.machine.Rivals() {
			if questions[rival] == nil {
				questions[rival] = map[string]uint64{}
			}
			questions[rival][e.cfg.Name] = e.machine.State().Term
		}
		e.mu.Unlock()
	}
	for rival, own := range questions {
		l.gossip.AskTerms(rival, now(), own)
	}
}

// handleTerms handles a question of askRivals, or an answer. For a question, it returns the terms to answer with.
func (l *LocalNode) handleTerms(terms membership.Terms) map[string]uint64 {
	own := map[string]uint64{}
	for _, e := range l.elections {
		term, exists := terms.Of(e.cfg.Name)
		switch {
		case !exists:
		case terms.IsAnswer:
			e.applyTerm(terms, term)
		default:
			if ownTerm, isSettled := e.answerTerm(term); isSettled {
				own[e.cfg.Name] = ownTerm
			}
		}
	}
	return own
}

func (e *ShardElection) applyTerm(answer membership.Terms, term uint64) {
	e.notify(func(machine *role.StateMachine) {
		if term > machine.State().Term {
			e.forgetDistance(answer.Node)
		}
		machine.SetPeerTerm(now(), answer.AskedAt, answer.Node, term)
	})
}

// answerTerm returns this gateway's term for a gateway that considers itself active in the term asked. isSettled is false if a takeover
// may follow at once. If the other gateway has been replaced, its ARP requests may have drawn the packets away, so this gateway announces
// the address again.
func (e *ShardElection) answerTerm(asked uint64) (term uint64, isSettled bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	term = e.machine.State().Term
	if term > asked && e.machine.IsServing() && time.Since(e.reclaimedAt) >= e.node.timing().Heartbeat {
		e.reclaimedAt = time.Now()
		go e.localShard.Announce(true)
	}
	return term, term > asked || !e.machine.MayBeTakingOver() && !e.isInLastCheck.Load()
}

// pauseState combines a hold with the pause of a handover, because the data plane has one deadline for both.
type pauseState struct {
	mu            sync.Mutex
	handoverUntil uint64 // the end of a hold must not shorten the pause on which a successor relies
}

// hold pauses the data plane for another lease period, or ends that pause.
func (e *ShardElection) hold(on bool) {
	switch {
	case on && !e.isHolding:
		e.log.Warn("cut off: forwarding paused until the other gateways answer")
	case !on:
		e.log.Info("forwarding resumed")
	}
	e.isHolding = on
	e.pause.mu.Lock()
	defer e.pause.mu.Unlock()
	if on {
		e.localShard.Pause(e.endOfPause())
	} else {
		e.localShard.Pause(e.pause.handoverUntil)
	}
}

// beginHandoverPause returns the end of the pause for a handover that begins now.
func (e *ShardElection) beginHandoverPause() uint64 {
	e.pause.mu.Lock()
	defer e.pause.mu.Unlock()
	e.pause.handoverUntil = e.endOfPause()
	return e.pause.handoverUntil
}
