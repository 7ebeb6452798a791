package observe

import (
	"errors"
	"slices"
	"time"

	"sttcp/proxy/protocol"
	"sttcp/proxy/servers"
	"sttcp/proxy/streams/compare"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// logEvery is the minimum time between two log lines about differences of a service.
const logEvery = time.Minute

// connProof is the daemon's part of a connection's proof.
type connProof struct {
	*compare.Conn  // nil after the connection has ended
	id             conn.ID
	origin         clientnet.ID // see clientNetOf
	service        *Service
	joins          uint8 // see conn.CompareEvent; a new leg has a new proof
	isDue          bool
	seemsEncrypted bool // a response looked like a TLS or SSH handshake
	differed       bool
	trusts         uint64 // service.trusts when the responses first differed
}

// Rules returns the rules for comparing a service's responses.
func Rules(s *catalog.Service) compare.Config {
	return compare.Config{
		Strict:   s.Config.Stateful,
		Dialogue: s.Config.IsDialogue(),
		Masks:    compare.NewMasks(s.Config.Compare.Mask...),
		Boundary: s.Config.Boundary,
	}
}

// OnCompare passes the state of a connection's proof, and a copy of payload, to package compare.
func (o *Observer) OnCompare(compareEvent *conn.CompareEvent) {
	p := o.proofs[compareEvent.Slot]
	if p == nil || p.id != compareEvent.ID || p.joins != compareEvent.Joins {
		p = o.beginProof(compareEvent)
		if p == nil {
			return
		}
	}
	defer panics.Contain(func() { o.giveUpAfterPanic(p) })
	if compareEvent.From != conn.Client && protocol.IsHandshake(compareEvent.Data, compareEvent.Offset(compareEvent.Seq)) {
		p.seemsEncrypted = true
	}
	o.makeRoomForCopies()
	p.Observe(compareEvent)
	if !p.isDue {
		p.isDue = true
		o.due = append(o.due, p)
	}
}

// beginProof returns the proof of a new connection, or nil if its service was removed.
func (o *Observer) beginProof(compareEvent *conn.CompareEvent) *connProof {
	o.endProof(compareEvent.Slot)
	s := o.services[compareEvent.Service]
	if s == nil {
		return nil
	}
	p := &connProof{Conn: compare.NewConn(&s.rules, o.kernel.Key(), o.kernel, &o.budget, compareEvent), id: compareEvent.ID, service: s, joins: compareEvent.Joins}
	o.proofs[compareEvent.Slot] = p
	return p
}

// endProof removes the proof in a slot. A difference that it has not reported yet is reported now.
func (o *Observer) endProof(slot uint32) {
	p := o.proofs[slot]
	if p == nil {
		return
	}
	defer panics.Contain(func() { o.giveUpAfterPanic(p) })
	if difference := p.Finish(); difference != nil {
		o.reportDifference(p, difference)
	}
	o.removeProof(p)
}

func (o *Observer) removeProof(p *connProof) {
	p.Close()
	p.Conn = nil
	delete(o.proofs, p.id.Slot)
}

// giveUpAfterPanic ends the comparison of a connection's responses. Responses that were not compared cannot be assumed equal, so the
// connection loses its backup. The backup of a stateful service is marked as diverged immediately, because the client may already have the
// response.
func (o *Observer) giveUpAfterPanic(p *connProof) {
	o.removeProof(p)
	result := compare.Result{Verdict: &conn.Command{Kind: conn.CommandDiverged, Uncompared: true}}
	if p.service.rules.Strict {
		result.Difference = &compare.Difference{Place: "they could not be compared: " + panics.ErrContained.Error(), Delivered: true}
	}
	_ = o.carryOut(p, result) // without the verdict, the next compare event begins a new proof
}

// Flush evaluates the compare events that have arrived since the last call, and sends the resulting verdicts and released bytes to the
// data plane.
func (o *Observer) Flush() {
	now, due := time.Now(), o.due
	o.due = o.due[:0]
	var errs []error
	postponed := o.decideFairly(due, func(p *connProof) {
		p.isDue = false
		if err := o.decide(now, p); err != nil {
			errs = append(errs, err)
		}
	})
	o.due = slices.Insert(o.due, 0, postponed...)
	if err := errors.Join(errs...); err != nil && err.Error() != o.lastError {
		o.lastError = err.Error()
		o.log.Error("cannot pass the results of comparisons to the data plane", "error", err)
	}
}

func (o *Observer) decide(now time.Time, p *connProof) error {
	defer panics.Contain(func() { o.giveUpAfterPanic(p) })
	o.makeRoomForCopies()
	result := p.Decide(now)
	if result.Again {
		p.isDue = true
		o.due = append(o.due, p)
	}
	return o.carryOut(p, result)
}

func (o *Observer) carryOut(p *connProof, result compare.Result) (err error) {
	if result.Difference != nil && p.isTrustedAgain() {
		return o.kernel.SendCommand(p.id, conn.Command{Kind: conn.CommandKill})
	}
	if result.Difference != nil {
		o.reportDifference(p, result.Difference)
		o.joiner.Differed(p.id)
	}
	if result.HasDiverged() {
		o.joiner.Diverged(p.id)
	}
	if result.Verdict != nil {
		err = o.kernel.SendCommand(p.id, *result.Verdict)
	}
	for _, release := range result.Releases {
		err = errors.Join(err, o.kernel.Release(p.id, release))
	}
	if result.Confirmation != nil {
		p.service.AfterStandbys(p.id, *result.Confirmation)
	}
	return err
}

// recheckHeld makes the data plane re-evaluate the bytes that are held at the gate. A stateless service's gate then opens instead of
// waiting for a verdict. For the other connections, the next daemon finds a compare event. Call it after the last event.
func (o *Observer) recheckHeld() {
	for _, p := range o.proofs {
		if p.HoldsBytes() {
			_ = o.kernel.SendCommand(p.id, conn.Command{Kind: conn.CommandRecheck}) // a retransmission has the same effect
		}
	}
}

// TrustBackup notes that an operator has declared the diverged backup of the given service in sync.
func (o *Observer) TrustBackup(service uint16) { o.services[service].trusts.Add(1) }

// isTrustedAgain reports whether an operator has declared the backup in sync since this connection's responses differed.
// The connection can never pass the gate again, so it ends; otherwise it would mark the backup as diverged once more.
func (p *connProof) isTrustedAgain() bool { return p.differed && p.trusts != p.service.trusts.Load() }

// reportDifference passes a difference to the service's group and keeps a sample. It logs at most one difference a minute.
func (o *Observer) reportDifference(p *connProof, difference *compare.Difference) {
	s := p.service
	if !p.differed {
		p.differed = true
		p.trusts = s.trusts.Load()
	}
	p.explain()
	s.Report(servers.ResponsesCompared{Service: s.Index, Place: difference.Place, Delivered: difference.Delivered})
	if difference.Repeated {
		return
	}
	sample := o.sampleOf(p, difference)
	s.samples.add(sample, o.clientNetOf(p))
	if time.Since(s.differenceLogged) < logEvery {
		return
	}
	s.differenceLogged = time.Now()
	o.log.Warn("responses differ: such a connection does not survive its server", "service", s.Name, "client", sample.Client,
		"place", difference.Place, "remedy", "sttcp compare "+s.Name)
}

// reportEqual calls reportAgreement if both servers sent equal responses on a closed connection.
func (s *Service) reportEqual(c conn.Conn) {
	if hadBothLegs := len(c.Legs) == 2 && c.Legs[0].Lost == 0 && c.Legs[1].Lost == 0; hadBothLegs && c.HasAgreed {
		s.reportAgreement()
	}
}

// reportAgreement reports equal responses, at most once a second.
func (s *Service) reportAgreement() {
	if time.Since(s.equalReported) > time.Second {
		s.equalReported = time.Now()
		s.Report(servers.ResponsesCompared{Service: s.Index, Equal: true})
	}
}

// explain is called before a problem with the connection is reported. If the traffic looks encrypted, it reports encryption as the likely
// cause.
func (p *connProof) explain() {
	if p.seemsEncrypted {
		p.service.Report(servers.EncryptionDetected{Service: p.service.Index})
	}
}
