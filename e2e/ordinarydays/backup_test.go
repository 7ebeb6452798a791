package ordinarydays

import (
	"math"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

// In these trials only the backup fails. The primary is healthy, but has no worker for a further connection, and some requests take
// longer than lag.limit. The same oracle judges them, so each client must get what its direct twin gets (P11).

const (
	primaryHost, backupHost = "s1", "s2"

	noByte = math.MaxInt32 // an offset that no stream reaches
)

// TestFaultyBackup is TestOrdinaryDays for trials with a faulty backup.
func TestFaultyBackup(t *testing.T) {
	playSeeds(t, inventFaultyBackup, labtest.Size(2, 10, 100), 1)
}

// inventFaultyBackup returns the trial of a seed. Consecutive seeds take the services with two legs in turn.
func inventFaultyBackup(seed uint64) trial {
	const scripts = scriptsPerTrial / 3
	d := newRandomSource(seed)
	mirrored := slices.DeleteFunc(slices.Clone(services), func(s service) bool { return !s.hasTwoLegs() })
	slices.Reverse(mirrored) // the short form's seeds then have a stateful and a stateless service
	t := trial{service: mirrored[seed%uint64(len(mirrored))], event: event{name: failHandlers, victim: backupHost}}
	if d.oneIn(4) {
		t.event = event{pick(d, kill, hang), backupHost, 500 + d.IntN(3000)}
	}
	isStateful := t.service.mode == configs.ModeStateful
	for i := range scripts {
		s := d.scriptBesideFaultyBackup(isStateful)
		// The first fault takes a stateful backup out of use, so further faults would only hide it.
		if t.event.name == failHandlers && (i == 0 || !isStateful && d.oneIn(2)) {
			s = append(script{d.backupFault(newDialogue(s, t.service.dialect), isStateful)}, s...)
		}
		t.scripts = append(t.scripts, s)
	}
	return t
}

// scriptBesideFaultyBackup returns a slow job, an upload with a pause, or any script whose servers do not stop by themselves.
func (r randomSource) scriptBesideFaultyBackup(isStateful bool) script {
	slow := 6500 // ms; see record.lagLimit
	if isStateful {
		slow = 11_500
	}
	begin, request := step{verb: start, n: r.IntN(3000)}, step{ask, r.size(lead), pick(r, 0, r.size(page), r.size(page))}
	switch r.IntN(3) {
	case 0:
		return script{begin, {serverWaits, slow, slow}, request, {verb: send}, {verb: halfClose}}
	case 1:
		return script{begin, request, {verb: send, n: request.n / 2}, {verb: pause, n: 400}, {verb: send}, {verb: read}}
	}
	return slices.DeleteFunc(r.script("like-get", false, page), func(s step) bool { return s.verb.isAmong(serverQuits, serverRefuses) })
}

// backupFault returns a fault at a random byte of a dialogue, or just before the first response. A stateful backup that
// stops reading gets 16 times lag.limit, which only the model waits for.
func (r randomSource) backupFault(d *dialogue, isStateful bool) step {
	fault := step{pick(r, backupCloses, backupCloses, backupResets, backupStalls), noByte, noByte}
	if isStateful && fault.verb == backupStalls {
		fault.verb = backupResets
	}
	if r.oneIn(2) && len(d.exchanges) > 0 {
		fault.n = r.IntN(len(d.exchanges[0].request))
	} else {
		fault.m = pick(r, 0, r.IntN(d.responseBytes()+1))
	}
	return fault
}

// faultyConn is the backup's side of a connection whose script has a fault.
type faultyConn struct {
	*net.TCPConn
	fault       step
	read, wrote int
	hasStalled  atomic.Bool
}

func (c *faultyConn) Read(p []byte) (int, error) {
	c.failIf(c.read >= c.fault.n)
	n, err := c.TCPConn.Read(p[:min(len(p), max(c.fault.n-c.read, 1))])
	c.read += n
	return n, err
}

func (c *faultyConn) Write(p []byte) (int, error) {
	n, err := c.TCPConn.Write(p[:min(len(p), c.fault.m-c.wrote)])
	c.wrote += n
	c.failIf(n < len(p))
	return n, err
}

// failIf causes the fault if it is due. It does not return once the handler has stalled.
func (c *faultyConn) failIf(isDue bool) {
	switch {
	case c.hasStalled.Load(), isDue && c.fault.verb == backupStalls:
		c.hasStalled.Store(true)
		select {}
	case isDue && c.fault.verb == backupResets:
		_ = c.SetLinger(0) // fails if the handler has failed before
		_ = c.Close()
	case isDue:
		_ = c.Close()
	}
}

// checkPrimary finds a connection that has blamed its healthy primary.
func (r *record) checkPrimary(p *pair) *fault {
	lost := p.endLine().field("lost")
	if r.event.victim == backupHost && r.service.hasTwoLegs() && strings.Contains(lost, primaryHost+":lags") {
		return faultf(legDropped, "lost=%s", lost)
	}
	return nil
}

// hasBackupStalled reports whether the backup has stopped working on a connection, although its checks pass.
func (r *record) hasBackupStalled(p *pair) bool {
	return r.event.name == hang && r.hadVictim(p) || r.event.name == failHandlers && p.has(backupStalls)
}

// hasBackupEnded reports whether the handler of a stateful backup has ended a connection by a fault.
func (r *record) hasBackupEnded(p *pair) bool {
	return r.service.mode == configs.ModeStateful && r.event.name == failHandlers && p.first(backupCloses, backupResets).verb != ""
}
