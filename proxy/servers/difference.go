package servers

import (
	"fmt"
	"time"

	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
)

const (
	// differenceLimit is how long a stateless service counts as unprotected after its servers' responses have differed, and a
	// stateful service as unverified after a partial write.
	differenceLimit = 10 * time.Minute
	// differenceEvery limits how often a service's differences cause a write to disk.
	differenceEvery = 10 * time.Second
	// reportTimeout is how long a report of the data plane counts if the data plane does not repeat it.
	reportTimeout = 5 * time.Second
)

const (
	agree      = "add tls: or ssh: to the service (docs/TERMINATION.md), or switch encryption off on the servers"
	refusesTLS = "a client has begun a TLS or SSH handshake, which only one server can complete"
)

// differences keeps track of whether the servers of each service give equal responses.
type differences struct {
	catalog  catalog.Group
	step     *step
	ledger   *ledger
	checks   *checks
	proofs   *proofs
	replicas *replicas

	services []comparison
}

// comparison is what the group knows about a service's responses in addition to its Agreement.
type comparison struct {
	differs       *Note     // a difference between stateful servers that waits for their health checks; nil: none
	hasEndedEarly bool      // a server has responded differently and closed, and no responses have been equal since
	encryptedAt   time.Time // time of the last event Encrypted
}

func (ds *differences) noteEncrypted(v int)      { ds.services[v].encryptedAt = ds.step.now }
func (ds *differences) noteEarlyEnd(v int)       { ds.services[v].hasEndedEarly = true }
func (ds *differences) hasEndedEarly(v int) bool { return ds.services[v].hasEndedEarly }
func (ds *differences) reset(v int)              { ds.services[v] = comparison{} }

// explain returns the reason to show operators when a service's servers disagree: the TLS or SSH handshake, if one has just been
// reported, and otherwise symptom.
func (ds *differences) explain(v int, symptom string) string {
	if ds.step.now.Sub(ds.services[v].encryptedAt) < reportTimeout {
		return refusesTLS
	}
	return symptom
}

func (ds *differences) noteCompared(e Compared) {
	s := &ds.services[e.Service]
	if e.Equal {
		s.hasEndedEarly = false
		ds.noteAgreement(e.Service)
		return
	}
	difference := newNote(ds.explain(e.Service, e.Place), ds.step.now)
	switch {
	case !ds.catalog[e.Service].Config.Stateful:
		ds.noteStatelessDifference(e.Service, difference)
	case e.Delivered:
		ds.replicas.distrustBackups(e.Service, difference)
	case s.differs == nil:
		s.differs = difference
		ds.checks.requestAll()
	}
}

// noteAgreement records equal responses. They do not outweigh a recent difference, which another request may have shown.
func (ds *differences) noteAgreement(v int) {
	if known := ds.ledger.service(v); !known.HasAgreed && !ds.step.now.Before(known.unprotectedUntil()) {
		ds.ledger.changeNow(func(d *Decisions) { d.Services[v].HasAgreed = true })
	}
}

func (ds *differences) noteStatelessDifference(v int, difference *Note) {
	if ds.step.now.Sub(ds.ledger.service(v).UnprotectedSince.Time) >= differenceEvery {
		ds.ledger.changeNow(func(d *Decisions) { d.Services[v].Agreement = agreementAfter(difference) })
	}
}

// notePartialWrite records that the data of a stateful service may differ, in a write that no client has seen confirmed.
func (ds *differences) notePartialWrite(v int) {
	if ds.step.now.Sub(ds.ledger.service(v).PartialWriteAt.Time) >= differenceEvery {
		ds.ledger.changeNow(func(d *Decisions) { d.Services[v].PartialWriteAt = clock.Of(ds.step.now) })
	}
}

// partialWrite describes a service as unverified after a recent partial write. ok is false otherwise.
//
// A failover is safe all the while, because the gate makes the backup diverge before any client sees an effect that the backup lacks.
// But that may be about to happen. The warning expires like that of a difference, or each aborted upload would need an operator.
func (ds *differences) partialWrite(v int, now time.Time) (p Redundancy, ok bool) {
	at := ds.ledger.service(v).PartialWriteAt.Time
	until := at.Add(differenceLimit)
	if !now.Before(until) {
		return p, false
	}
	return Redundancy{
		Unverified: true,
		Reason:     fmt.Sprintf("only one server may have the last bytes of a connection that was reset at %s", at.Format(time.DateTime)),
		Help:       "wait: no client has seen these bytes confirmed, and the backup diverges if they change a response",
		Until:      until,
	}, true
}

// settle marks the backups as diverged if the servers' responses have differed. It first waits until all servers
// have passed a new check. The difference may be the last output of a dying primary, and marking the healthy backup would
// then block the failover. Waiting is safe, because the data plane withholds the differing bytes from the client.
// A server that is known to lack data explains a difference too.
func (ds *differences) settle() {
	for _, v := range ds.ledger.stateful {
		differs := ds.services[v].differs
		if differs == nil {
			continue
		}
		answered := 0
		for i := range ds.ledger.servers {
			p := ds.checks.of(v, i)
			if !p.failed.Before(differs.Since.Time) || ds.ledger.lacksData(i) {
				ds.services[v].differs = nil
			} else if !p.answered.Before(differs.Since.Time) && !ds.proofs.isInDoubt(i) {
				answered++
			}
		}
		if ds.services[v].differs != nil && answered == len(ds.ledger.servers) {
			ds.services[v].differs = nil
			ds.replicas.demoteBackups(v, differs)
		}
	}
}

// inherit takes over each difference of a former group that is newer than the difference in the decisions.
func (ds *differences) inherit(former Decisions) {
	for v, s := range former.Services {
		if s.UnprotectedSince.After(ds.ledger.service(v).UnprotectedSince.Time) {
			ds.ledger.changeNow(func(d *Decisions) { d.Services[v].Agreement = s.Agreement })
		}
	}
}

// redundancy returns the Redundancy that follows from the comparison of the responses.
func (ds *differences) redundancy(v int, now time.Time) Redundancy {
	known := ds.ledger.service(v).Agreement
	if unsettled := ds.services[v].differs; unsettled != nil {
		known = agreementAfter(unsettled)
	}
	lacksComparison := !known.HasAgreed && !ds.catalog[v].Config.IsFTP()
	last := known.LastDifference
	if last == nil {
		return Redundancy{Protected: true, LacksComparison: lacksComparison}
	}
	reason := fmt.Sprintf("the servers' responses differed at %s: %s", last.Since.Format(time.DateTime), last.Reason)
	if !now.Before(known.unprotectedUntil()) {
		return Redundancy{Protected: true, LacksComparison: lacksComparison, LastDifference: reason}
	}
	help := fmt.Sprintf("sttcp compare %s shows what differs", ds.catalog[v].Name)
	if last.Reason == refusesTLS {
		help = agree
	}
	return Redundancy{Reason: reason, Help: help, Until: known.unprotectedUntil()}
}
