package datapath

import (
	"bufio"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// newGatedPair returns two gateways and a client. The servers echo lines, but each server replaces "who" by its own address.
func newGatedPair(t *testing.T) (p *pair, c net.Conn, entry func(gateway int) tableEntry) {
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
	return p, c, func(gateway int) tableEntry { return p.planes[gateway].table.entries[slot].read() }
}

// A successor keeps the backup only if its record says that the gate is closed, and if that record is reliable.
func TestTakeoverTrustsOnlyClosedGate(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		status      conn.GateStatus
		trust       replica.TrustLevel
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
			p.planes[1].Replication.Distrust([]conn.ServiceShard{record.Part()}, tc.trust)
			p.move(t, 1)
			echo(t, c, "the primary goes on")
			if x := connectionOf(t, p.planes[1], c); x.HasTwoLegs() != tc.isProtected || x.Differs == tc.isProtected {
				t.Errorf("after the takeover: %+v", x)
			}
		})
	}
}

// While a standby holds a sync promise, a response that differs passes only after the confirmation, or when the sync promise has expired.
func TestGateWaitsForConfirmation(t *testing.T) {
	t.Parallel()
	for _, ending := range []string{"confirmation", "expiry"} {
		t.Run(ending, func(t *testing.T) {
			t.Parallel()
			p, c, entry := newGatedPair(t)
			active, id := p.planes[0], connectionOf(t, p.planes[0], c).ID
			active.Replication.SyncPromise(time.Now().Add(time.Hour))
			_, err := fmt.Fprintln(c, "who")
			labtest.Must(t, err)
			labtest.WaitFor(t, func() bool { return entry(1).Conn.Gate.Status == conn.GateUnconfirmedOpen })
			ticket := entry(0).Conn.Gate.ConfirmSeq
			labtest.Must(t, active.Commands.SendCommand(id, conn.Confirm(ticket-1)))
			if e := entry(0); e.Conn.Gate.Status != conn.GateUnconfirmedOpen || e.ToClient != 0 {
				t.Fatalf("after an outdated confirmation the gate is %d, and the client has %d bytes", e.Conn.Gate.Status, e.ToClient)
			}
			if ending == "expiry" {
				active.table.globals.PromisedUntil = 1
			} else {
				labtest.Must(t, active.Commands.SendCommand(id, conn.Confirm(ticket)))
			}
			_, err = bufio.NewReader(c).ReadString('\n')
			labtest.Must(t, err)
		})
	}
}
