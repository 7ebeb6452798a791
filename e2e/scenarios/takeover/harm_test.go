package takeover

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestProgramsSeeOnlyClients runs the health checks of two gateways, `doctor` and an election. None of their connections may reach
// a server's program: inetd would count it against its limit, and a small device would close its only other connection.
// The exception is the single connection on which `doctor` asks a server of FTP or mail whether it offers TLS.
//
// The test does not run in parallel, because the kernel completes a check's handshake if the daemon gets no processor for 200 ms.
func TestProgramsSeeOnlyClients(t *testing.T) {
	w := world.New(t, lab.Options{}, "g2")
	var services []rig.Service
	listeners := map[net.Listener]string{} // the name of each listener's service
	for i, protocol := range []string{"tcp", "ftp", "smtp", "imap", "telnet", "modbus", "hl7"} {
		port := 7000 + i
		services = append(services, rig.Service{Name: protocol, Ports: strconv.Itoa(port), Extra: "protocol: " + protocol})
		for _, name := range []string{"s1", "s2"} {
			h := w.Lab.Host(name)
			w.Must(h.Do(func() error {
				l, err := net.Listen("tcp", netip.AddrPortFrom(h.Addr4(), uint16(port)).String())
				if err == nil {
					listeners[l] = protocol
					t.Cleanup(func() { l.Close() })
				}
				return err
			}))
		}
	}
	w.MustStart(rig.Config{Voters: []string{"g1", "g2"}, Timing: world.UsualTiming(), Services: services})
	active, standby := w.Roles()
	var asked sync.WaitGroup
	for l, service := range listeners {
		if service == "ftp" || service == "smtp" || service == "imap" {
			asked.Go(func() { acceptOne(t, l) })
		}
	}
	report, _ := active.Command(w.Ctx, "doctor") // its other findings depend on the machine
	w.WantOutput(report, fmt.Sprintf("replies at %v:7000", w.Lab.Host("s1").Addr4()))
	asked.Wait()
	_, err := active.Host.Isolate()
	w.Must(err)
	w.Must(standby.Until(w.Ctx, "a takeover", world.IsActive(standby.Host.Name)))

	// Any other earlier connection is still in the queue, before that of this client.
	for l, service := range listeners {
		client, err := w.Lab.Host(world.ClientHost).Dial(w.Ctx, "tcp", l.Addr().String())
		w.Must(err)
		first, err := l.Accept()
		w.Must(err)
		if first.RemoteAddr().String() != client.LocalAddr().String() {
			t.Errorf("service %s: the program at %v has accepted a connection from %v", service, l.Addr(), first.RemoteAddr())
		}
		w.Must(first.Close(), client.Close())
	}
}

func acceptOne(t *testing.T, l net.Listener) {
	defer time.AfterFunc(world.Patience, func() { l.Close() }).Stop()
	if c, err := l.Accept(); err != nil {
		t.Errorf("doctor has not asked the program at %v: %v", l.Addr(), err)
	} else {
		c.Close()
	}
}
