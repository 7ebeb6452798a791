package datapath

import (
	"errors"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

// Polling would hide a lost wake-up from all other tests, so this one waits without it.
func TestWakeUpEndsWait(t *testing.T) {
	labtest.NeedRoot(t)
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.RingBuf, MaxEntries: 64 << 10})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	producer, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{
		asm.StoreImm(asm.RFP, -4, 0, asm.Word),
		asm.LoadMapPtr(asm.R1, m.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, -4),
		asm.Mov.Imm(asm.R3, 4),
		asm.Mov.Imm(asm.R4, unix.BPF_RB_FORCE_WAKEUP),
		asm.FnRingbufOutput.Call(),
		asm.Return(),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	r, err := bpfmap.OpenRing(m)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	for range 100 {
		produced := make(chan error, 1)
		go func() {
			_, err := producer.Run(&ebpf.RunOptions{Data: make([]byte, 64)})
			produced <- err
		}()
		if err := r.Wait(time.Hour); err != nil {
			t.Fatal(err)
		}
		if err := <-produced; err != nil {
			t.Fatal(err)
		}
		if err := r.Reader.ReadInto(new(ringbuf.Record)); err != nil {
			t.Fatal(err)
		}
	}
}

// No connection waits for the event about an end, so it wakes only a daemon that does not poll.
func TestEventWakesSleepingDaemon(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	r, err := bpfmap.OpenRing(d.objs.Events)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	d.EventReader.setSleeping(true)
	woken := make(chan error, 1)
	go func() { woken <- r.Wait(time.Hour) }()
	if _, err := l.client.connect(netip.AddrPortFrom(vip4, port)); err == nil {
		t.Fatal("connected although nothing listens on the servers")
	}
	select {
	case err := <-woken:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(30 * time.Second):
		t.Error("the event has not woken the daemon")
	}
}

// A new connection on one leg causes no event, but the other gateways must get it at once.
func TestChangeWakesSleepingDaemon(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.load(t, Config{Dir: pinDir(t), Connections: 64, Replicates: true})
	l.serve(t, d, func(s *Service) { s.Legs = 1 })
	l.admit(t, d)
	l.echo(t)
	l.events(t, d)
	var woken <-chan struct{}
	labtest.WaitFor(t, func() bool { woken = d.EventReader.NextChange(); return woken != nil })
	l.client.dial(t, service4)
	select {
	case <-woken:
	case <-time.After(timeout):
		t.Error("the change has not woken the daemon")
	}
}

// During a reload, one address fills the ring buffer with the ends of its connections. That must not pause another client.
func TestFloodDuringReloadPausesNoBystander(t *testing.T) {
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Legs, s.HasSession = 1, true })
	l.echo(t)
	bystander := l.client.dial(t, service4)
	for range 15_000 {
		c := l.client.dial(t, netip.AddrPortFrom(vip6, port))
		labtest.Must(t, errors.Join(c.SetLinger(0), c.Close()))
	}
	counters, err := d.CounterReader.Counters()
	labtest.Must(t, err)
	if counters.EndsLost == 0 {
		t.Fatal("the flood has not used up its quota")
	}

	d.EventReader.announceLeaving()
	for range 10 {
		echo(t, bystander, "hello")
	}
	if n := drops(t, d, "reloading"); n > 0 {
		t.Errorf("%d packets of the bystander were dropped", n)
	}
}

// The time for which a reload drops a connection's data counts as a stall.
func TestPauseInReloadIsStall(t *testing.T) {
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Legs, s.HasSession = 1, true })
	l.echo(t)
	c := l.client.dial(t, service4)
	message := make([]byte, 16<<10)
	for drops(t, d, "reloading") == 0 {
		d.EventReader.announceLeaving()
		_, err := c.Write(message)
		labtest.Must(t, err, c.SetReadDeadline(time.Now().Add(time.Second)))
		_, _ = io.ReadFull(c, message) // times out when the ring buffer is full
	}
	r := l.events(t, d)
	labtest.Must(t, c.SetReadDeadline(time.Now().Add(timeout)))
	labtest.Must(t, c.CloseWrite())
	_, err := io.Copy(io.Discard, c)
	labtest.Must(t, err)
	if e := <-r.ended; e.Stall < time.Second/2 {
		t.Errorf("the reported stall is %v, but the client has waited for over a second", e.Stall)
	}
}

func TestPortCheckAwaitsOtherFIN(t *testing.T) {
	const closedAt, grace = 1000, int64(closeGrace / time.Millisecond)
	for name, c := range map[string]struct {
		meanwhile  func(*tableEntry)
		early, all int // numbers of checks within the grace, and in all
	}{
		"one server closes":    {func(*tableEntry) {}, 0, 1},
		"both servers close":   {func(e *tableEntry) { e.Conn.Sent.Closed = 1 }, 0, 0},
		"the slot is reused":   {func(e *tableEntry) { e.Generation++ }, 0, 0},
		"the responses differ": {func(e *tableEntry) { e.Conn.Proof.State = conn.ProofDiffers }, 1, 1},
	} {
		got := &recorder{checks: make(chan conn.PortCheck, 3)}
		r := &EventReader{table: &connTable{entries: make([]tableEntry, 1)}, handler: got}
		e := &r.table.entries[0]
		e.Conn.Phase, e.Conn.Leg[0].State, e.Conn.Leg[0].ClosedAt = conn.PhaseServing, conn.LegSynSent, closedAt
		r.checks = []conn.RawEvent{{}}
		r.passChecks(closedAt, closeGrace)
		c.meanwhile(e)
		r.passChecks(closedAt+grace-1, closeGrace)
		early := len(got.checks)
		r.passChecks(closedAt+grace, closeGrace)
		if early != c.early || len(got.checks) != c.all || r.holdsChecks() {
			t.Errorf("%s: %d checks early and %d in all, want %d and %d; held: %v", name, early, len(got.checks), c.early, c.all, r.holdsChecks())
		}
	}
}

// The connection log blames a server for a lost request if the server closed first. A FIN that the client never got proves nothing.
func TestOnlySentFINCountsAsServerClose(t *testing.T) {
	const afterFIN = 1001
	for name, c := range map[string]struct {
		firstClose conn.EndReason
		sentEnd    uint32
		want       bool
	}{
		"the client has got the FIN":      {conn.EndServerClosed, afterFIN, true},
		"the FIN waits behind held bytes": {conn.EndServerClosed, afterFIN - 100, false},
		"the client closed first":         {conn.EndClientClosed, afterFIN, false},
	} {
		got := &recorder{ended: make(chan conn.FinalState, 1)}
		var e tableEntry
		e.Closed, e.Conn.Sent.Fin, e.Conn.Sent.End = uint8(c.firstClose), afterFIN, c.sentEnd
		(&EventReader{handler: got}).handleEnd(&conn.RawEvent{Kind: conn.EventEnd, Why: uint8(conn.EndServerReset)}, &e)
		if state := <-got.ended; state.ServerClosedFirst != c.want {
			t.Errorf("%s: ServerClosedFirst is %v, want %v", name, state.ServerClosedFirst, c.want)
		}
	}
}
