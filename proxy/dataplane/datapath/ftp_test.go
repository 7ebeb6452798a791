package datapath

import (
	"bufio"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// One caller has several connections to the same port of a server. Only its control connections get the PROXY header.
func TestFTPTickets(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.IsFTP, s.Source, s.ProxyHeader = true, SourceClient, 1 })
	w := newWorker(t, l.gateway, d, conn.TerminationClients)
	l.startServers(t, func(c net.Conn) {
		var word string
		_, _ = fmt.Fscan(bufio.NewReader(c), &word)
		fmt.Fprintln(c, unmapped(c.RemoteAddr()).Addr(), word)
		<-t.Context().Done()
		c.Close()
	})
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		realClient := realClientAt(vip, 40000)
		tk := directTicket(realClient, d.Services.byID[serviceTicket(realClient).Service].Servers[0].ID)
		for dataPort, firstWord := range map[uint16]string{0: "PROXY", port: "payload"} {
			tk.DataPort = dataPort
			c := w.dial(t, tk)
			fmt.Fprintln(c, "payload")
			expectLine(t, c, fmt.Sprint(realClient.From.Addr(), " ", firstWord))
		}
		server := d.Services.byID[tk.Service].Servers[0]
		l.server[0].listen(t, netip.AddrPortFrom(server.Address, 22), nil)
		tk.DataPort = 22
		_, err := w.try(tk)
		wantRefused(t, "a privileged data port", err)
	})
}

// During a change to protocol: ftp, the active gateway may still serve FTP without the worker. Its successor must not continue that.
func TestFTPWithoutWorkerBecomesOrphan(t *testing.T) {
	t.Parallel()
	p := newPair(t, 64, nil)
	next := p.planes[1]
	changed := next.Services.get(0)
	changed.IsFTP = true
	changed.Termination = conn.TerminationClients
	if err := next.Services.SetServices([]Service{changed}); err != nil {
		t.Fatal(err)
	}
	p.echo(t)
	vip := netip.AddrPortFrom(vip4, port)
	c := p.client.dial(t, vip)
	echo(t, c, "without the worker")
	labtest.WaitFor(t, func() bool { return len(p.known(t, 1)) == 1 })
	want := []conn.RawTuple{conn.TupleBetween(unmapped(c.LocalAddr()), vip)}
	if got := next.Replication.TakeRealClients(0); !slices.Equal(got, want) {
		t.Errorf("the successor would reset %v, want %v", got, want)
	}
	if next.table.flows.find(want[0]) != noFlow {
		t.Error("the successor would forward the client's packets")
	}
}
