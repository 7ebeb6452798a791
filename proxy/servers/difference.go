package servers

import (
	"fmt"
	"time"

	"sttcp/proxy/types/catalog"
	"sttcp/takeover/clock"
)

const (
	// differenceLimit is how long a stateless service is reported as unprotected after its servers' responses differ, and a stateful
	// service as unverified after a partial write.
	differenceLimit = 10 * time.Minute
	// differenceEvery limits how often a service's differences cause a write to disk.
	differenceEvery = 10 * time.Second
	// reportTimeout is how long a report from the data plane stays valid unless it is repeated.
	reportTimeout = 5 * time.Second
)

const (
	agree      = "add tls: or ssh: to the service (docs/TLS.md), or disable encryption on the servers"
	refusesTLS = "a client has started a TLS or SSH handshake, which only one server can complete"
)

// differenceTracker tracks whether the servers of each service send identical responses.
type differenceTracker struct {
	catalog       catalog.Group
	step          *currentEvent
	hardState     *hardState
	checks        *checkScheduler
	restartChecks *restartChecks
	replicas      *replicaTracker

	services []comparisonState
}

// comparisonState is what the group knows about a service's responses in addition to its ResponseAgreement.
type comparisonState struct {
	differs       *TimedReason // a difference between stateful servers, pending their health checks; or nil
	hasEndedEarly bool         // a server responded differently and closed, and no responses have matched since
	encryptedAt   time.Time    // time of the last EncryptionDetected event
}

func (ds *differenceTracker) onEncryptionDetected(svc int) {
	ds.services[svc].encryptedAt = ds.step.now
}
func (ds *differenceTracker) recordEarlyEnd(svc int)     { ds.services[svc].hasEndedEarly = true }
func (ds *differenceTracker) hasEndedEarly(svc int) bool { return ds.services[svc].hasEndedEarly }
func (ds *differenceTracker) reset(svc int)              { ds.services[svc] = comparisonState{} }

// explain returns the reason to show operators when a service's servers disagree: the TLS or SSH handshake, if one has just been
// reported, and otherwise symptom.
func (ds *differenceTracker) explain(svc int, symptom string) string {
	if ds.step.now.Sub(ds.services[svc].encryptedAt) < reportTimeout {
		return refusesTLS
	}
	return symptom
}

func (ds *differenceTracker) onResponsesCompared(e ResponsesCompared) {
	s := &ds.services[e.Service]
	if e.Equal {
		s.hasEndedEarly = false
		ds.recordAgreement(e.Service)
		return
	}
	difference := newTimedReason(ds.explain(e.Service, e.Place), ds.step.now)
	switch {
	case !ds.catalog[e.Service].Config.Stateful:
		ds.recordStatelessDifference(e.Service, difference)
	case e.Delivered:
		ds.replicas.distrustBackups(e.Service, difference)
	case s.differs == nil:
		s.differs = difference
		ds.checks.requestAll()
	}
}

// recordAgreement records that responses matched. A match does not override a recent difference, which may have come from a
// different request.
func (ds *differenceTracker) recordAgreement(svc int) {
	if known := ds.hardState.service(svc); !known.HasAgreed && !ds.step.now.Before(known.unprotectedUntil()) {
		ds.hardState.changeNow(func(d *Decisions) { d.Services[svc].HasAgreed = true })
	}
}

func (ds *differenceTracker) recordStatelessDifference(svc int, difference *TimedReason) {
	if ds.step.now.Sub(ds.hardState.service(svc).UnprotectedSince.Time) >= differenceEvery {
		ds.hardState.changeNow(func(d *Decisions) { d.Services[svc].ResponseAgreement = agreementAfter(difference) })
	}
}

// recordPartialWrite records that the data of a stateful service may differ because of a write that no response confirmed.
func (ds *differenceTracker) recordPartialWrite(svc int) {
	if ds.step.now.Sub(ds.hardState.service(svc).PartialWriteAt.Time) >= differenceEvery {
		ds.hardState.changeNow(func(d *Decisions) { d.Services[svc].PartialWriteAt = clock.Of(ds.step.now) })
	}
}

// partialWrite describes a service as unverified after a recent partial write. ok is false otherwise.
//
// Failover remains possible, because the gate marks the backup as diverged before any client receives a response that the
// backup did not send. However, such a divergence may be imminent. The warning expires like the warning about a difference;
// otherwise every aborted upload would need an operator's attention.
func (ds *differenceTracker) partialWrite(svc int, now time.Time) (p Redundancy, ok bool) {
	at := ds.hardState.service(svc).PartialWriteAt.Time
	until := at.Add(differenceLimit)
	if !now.Before(until) {
		return p, false
	}
	return Redundancy{
		Unverified: true,
		Reason:     fmt.Sprintf("only one server may have the last bytes of a connection that was reset at %s", at.Format(time.DateTime)),
		Help:       "if this recurs, compare the servers' data: a server that resets connections may be failing to store their input",
		Until:      until,
	}, true
}

// decide marks the backups as diverged if the servers' responses differed. It first waits until all servers have passed a new
// check. The difference may be the last output of a dying primary, and marking the healthy backup would then block the
// failover. Waiting is safe, because the data plane withholds the differing bytes from the client. The difference is also
// dismissed if a server is known to be missing data.
func (ds *differenceTracker) decide() {
	for _, svc := range ds.hardState.stateful {
		differs := ds.services[svc].differs
		if differs == nil {
			continue
		}
		answered := 0
		for srv := range ds.hardState.servers {
			p := ds.checks.of(svc, srv)
			if !p.failed.Before(differs.Since.Time) || ds.hardState.lacksData(srv) {
				ds.services[svc].differs = nil
			} else if !p.answered.Before(differs.Since.Time) && !ds.restartChecks.isInDoubt(srv) {
				answered++
			}
		}
		if ds.services[svc].differs != nil && answered == len(ds.hardState.servers) {
			ds.services[svc].differs = nil
			ds.replicas.demoteBackups(svc, differs)
		}
	}
}

// inherit adopts each difference from the previous Group that is newer than the difference in the decisions.
func (ds *differenceTracker) inherit(prev Decisions) {
	for svc, s := range prev.Services {
		if s.UnprotectedSince.After(ds.hardState.service(svc).UnprotectedSince.Time) {
			ds.hardState.changeNow(func(d *Decisions) { d.Services[svc].ResponseAgreement = s.ResponseAgreement })
		}
	}
}

// redundancy returns the Redundancy that follows from the comparison of the responses.
func (ds *differenceTracker) redundancy(svc int, now time.Time) Redundancy {
	known := ds.hardState.service(svc).ResponseAgreement
	if pending := ds.services[svc].differs; pending != nil {
		known = agreementAfter(pending)
	}
	lacksComparison := !known.HasAgreed && !ds.catalog[svc].Config.IsFTP()
	last := known.LastDifference
	if last == nil {
		return Redundancy{Protected: true, LacksComparison: lacksComparison}
	}
	reason := fmt.Sprintf("the servers' responses differed at %s: %s", last.Since.Format(time.DateTime), last.Reason)
	if !now.Before(known.unprotectedUntil()) {
		return Redundancy{Protected: true, LacksComparison: lacksComparison, LastDifference: reason}
	}
	help := fmt.Sprintf("sttcp compare %s shows what differs", ds.catalog[svc].Name)
	if last.Reason == refusesTLS {
		help = agree
	}
	return Redundancy{Reason: reason, Help: help, Until: known.unprotectedUntil()}
}
