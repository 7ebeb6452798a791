package datapath

import (
	"bufio"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/conn"
	"sttcp/takeover/replica"
)

// newGatedPair returns two gateways and a client. The servers echo lines, but each server replaces "who" by its own address.
func newGatedPair(t *testing.T) (p *pair, c net.Conn, entry func(gateway int) planeEntry) {
	p = newPair(t, 4096, func(s *Service) { s.HoldLimit = 150 * time.Millisecond })
	p.startServers(t, func(c net.Conn) {
		defer c.Close()
		for lines := bufio.NewScanner(c); lines.Scan(); {
			fmt.Fprintln(c, strings.Replace(lines.Text(), "who", c.LocalAddr().String(), 1))
		}
	})
	c = p.client.dial(t, netip.AddrPortFrom(vip4, port))
	labtest.WaitFor(t, func() bool { return len(p.known(t, 1)) == 1 })
	slot := connectionOf(t, p.planes[0], c).ID.Slot
	return p, c, func(gateway int) planeEntry { return p.planes[gateway].table.entries[slot].read() }
}

// A successor keeps the backup only if its record says that the gate is closed, and if that record is reliable.
func TestTakeoverTrustsOnlyClosedGate(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		status      conn.GateStatus
		trust       replica.Trust
		isProtected bool
	}{
		"closed":             {conn.GateClosed, replica.TrustAll, true},
		"open":               {conn.GateOpen, replica.TrustAll, false},
		"about to open":      {conn.GateUnconfirmedOpen, replica.TrustAll, false},
		"without its daemon": {conn.GateClosed, replica.TrustVerdicts, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, c, entry := newGatedPair(t)
			record := &p.planes[1].table.entries[connectionOf(t, p.planes[0], c).ID.Slot]
			if got := entry(1).Conn.Gate.Status; got != conn.GateClosed {
				t.Fatalf("the record of a new connection has the gate %d", got)
			}
			record.Conn.Gate.Status = tc.status
			p.planes[1].replication.Distrust([]conn.Part{record.Part()}, tc.trust)
			p.move(t, 1)
			echo(t, c, "the primary goes on")
			if x := connectionOf(t, p.planes[1], c); x.HasTwoLegs() != tc.isProtected || x.Differs == tc.isProtected {
				t.Errorf("after the takeover: %+v", x)
			}
		})
	}
}

// While a standby holds a pledge, a response that differs passes only after the confirmation, or when the pledge has expired.
func TestGateWaitsForConfirmation(t *testing.T) {
	t.Parallel()
	for _, ending := range []string{"confirmation", "expiry"} {
		t.Run(ending, func(t *testing.T) {
			t.Parallel()
			p, c, entry := newGatedPair(t)
			active, id := p.planes[0], connectionOf(t, p.planes[0], c).ID
			active.replication.Pledge(time.Now().Add(time.Hour))
			_, err := fmt.Fprintln(c, "who")
			labtest.Must(t, err)
			labtest.WaitFor(t, func() bool { return entry(1).Conn.Gate.Status == conn.GateUnconfirmedOpen })
			ticket := entry(0).Conn.Gate.Ticket
			labtest.Must(t, active.SendCommand(id, conn.Command{Kind: conn.CommandConfirm, Attempt: ticket - 1}))
			if e := entry(0); e.Conn.Gate.Status != conn.GateUnconfirmedOpen || e.ToClient != 0 {
				t.Fatalf("after an outdated confirmation the gate is %d, and the client has %d bytes", e.Conn.Gate.Status, e.ToClient)
			}
			if ending == "expiry" {
				active.table.globals.PledgedUntil = 1
			} else {
				labtest.Must(t, active.SendCommand(id, conn.Command{Kind: conn.CommandConfirm, Attempt: ticket}))
			}
			_, err = bufio.NewReader(c).ReadString('\n')
			labtest.Must(t, err)
		})
	}
}

// The gate of a connection from version 0.1 closes only if that version has compared everything that the client has.
func TestFormerGate(t *testing.T) {
	for name, tc := range map[string]struct {
		sent     uint32
		doubt    uint64
		status   conn.GateStatus
		diverges bool
	}{
		"all is compared":      {sent: 100, status: conn.GateClosed},
		"the backup is behind": {sent: 200, status: conn.GateOpen},
		"bytes were skipped":   {sent: 100, doubt: 1, status: conn.GateOpen, diverges: true},
	} {
		var upgraded planeEntry
		upgraded.Conn.Phase, upgraded.Conn.Proof.Same, upgraded.Conn.Sent.End = conn.PhaseServing, 100, tc.sent
		upgraded.Conn.Leg[0].State, upgraded.Conn.Leg[1].State = conn.LegEstablished, conn.LegEstablished
		sender := newCodec(ownLayout(), []string{phaseField, "conn.proof.same", "conn.sent.end", "conn.leg"})
		layout, record := sender.layout(), sender.encode(0, &upgraded, 0)
		layout.Fields = append(layout.Fields, &replica.Field{Name: "conn.proof.restarted"})
		record.Values = append(record.Values, tc.doubt)
		handedOver, err := decodeOne(newCodec(ownLayout(), exactParts), layout, record, 0)
		labtest.Must(t, err)
		former := &shape{Fields: map[string]*shape{"conn": {Fields: map[string]*shape{"proof": {Fields: map[string]*shape{"tainted": {Size: 1}}}}}}}
		completerOfEntries(former)(memoryOf(&upgraded), []byte{byte(tc.doubt)})
		for _, e := range []*planeEntry{&handedOver, &upgraded} {
			if e.Conn.Gate.Status != tc.status || e.Differs() != tc.diverges || e.IsExposed() != (tc.status == conn.GateOpen) {
				t.Errorf("%s: the gate is %+v, and the proof %+v", name, e.Conn.Gate, e.Conn.Proof)
			}
		}
	}
}

// The digests of version 0.1 stand for the bytes that the client has. The servers repeat all other bytes.
func TestFormerProof(t *testing.T) {
	const same, primaryEnd, backupEnd = 100, 300, 150
	fields := map[string]uint64{
		"conn.proof.stream[0].sum": 90, "conn.proof.stream[0].same_sum": 10, "conn.proof.client_offset": 5,
		"conn.proof.stream[1].sum": 50, "conn.proof.stream[1].same_sum": 20,
	}
	for sent, want := range map[uint32]struct {
		mark    uint32
		balance uint64
		cursors [2]uint32
	}{
		primaryEnd: {primaryEnd, 80 - 30, [2]uint32{primaryEnd, backupEnd}},
		same:       {same, 0, [2]uint32{same, same}},
	} {
		var e planeEntry
		proof := &e.Conn.Proof
		e.Conn.Phase, e.Conn.Sent.End, proof.Same = conn.PhaseServing, sent, same
		proof.Stream[0].Cursor, proof.Stream[1].Cursor = primaryEnd, backupEnd
		e.complete(func(name string) (uint64, bool) { value, exists := fields[name]; return value, exists })
		cursors := [2]uint32{proof.Stream[0].Cursor, proof.Stream[1].Cursor}
		if proof.Mark != want.mark || proof.Balance != want.balance || cursors != want.cursors || proof.Kept != cursors {
			t.Errorf("the client has %d bytes, and the proof is %+v, want %+v", sent, *proof, want)
		}
		if digest := e.Progress().Digest; digest != (conn.Digest{At: primaryEnd, Sum: 95}) {
			t.Errorf("the client has %d bytes, and their digest is %+v", sent, digest)
		}
	}
}

// A standby of version 0.1 learns from a snapshot, and then regularly, that it must not trust the backups.
func TestFormerVersionIsWarned(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	r := l.open(t, nil).replication
	r.warnedAt = time.Time{}
	var stream replica.Reader
	for _, send := range []func(func([]byte) bool){r.Snapshot, r.Changes} {
		warnings := 0
		labtest.Must(t, receiveOn(&stream, send, func(batch *replica.Batch) error {
			warnings += len(batch.Histories)
			return nil
		}))
		if services := len(r.d.services.byID); warnings != services {
			t.Errorf("%d warnings for %d services", warnings, services)
		}
	}
}
