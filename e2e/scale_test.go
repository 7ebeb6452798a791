package e2e

import (
	"bufio"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
)

// TestIdleCrowd fails the primary of a stateful Redis in a cluster with many idle connections, which must all go on. It
// logs what they cost: the gateways' processor time, and the pause of one busy client. STTCP_FULL=1 compares 100 with
// 19,900 connections, which fit a limit of 20,000 open files.
func TestIdleCrowd(t *testing.T) {
	sizes, faults := []int{500}, []rig.Fault{rig.Killed}
	if labtest.Full() {
		sizes, faults = []int{100, 19_900}, []rig.Fault{rig.Killed, rig.CutOff}
	}
	for _, fault := range faults {
		for _, size := range sizes {
			t.Run(fmt.Sprintf("%s/%d", fault.Name, size), func(t *testing.T) { idleCrowd(t, fault, size) })
		}
	}
}

const redisPort = 6379

func idleCrowd(t *testing.T, fault rig.Fault, size int) {
	nodes := []string{"g1", "g2", "w1"}
	w := newWorld(t, lab.Options{}, nodes[1:]...)
	w.serve(rig.StartRedis)
	for _, host := range []string{"s1", "s2"} {
		_, err := w.Lab.Host(host).Run(w.Ctx, "redis-cli", "config", "set", "maxclients", strconv.Itoa(size+20))
		w.Must(err)
	}
	w.start(rig.Config{Voters: nodes, Services: []rig.Service{{Name: "redis", Ports: strconv.Itoa(redisPort), Extra: stateful}}})
	crowd := make([]net.Conn, size)
	w.forAll(len(crowd), func(i int) (err error) {
		if crowd[i], err = w.dialQuiet(); err != nil {
			return err
		}
		return ping(crowd[i])
	})
	w.Must(w.Gateway.Until(w.Ctx, "protected connections", func(st admin.Status) error {
		if n := st.Services[0].ProtectedConnections; n != size {
			return fmt.Errorf("%d are protected", n)
		}
		return nil
	}))
	if labtest.Full() {
		t.Logf("idle: %.2f %% of a core for g1, g2 and w1", w.processorShares(slices.Concat(w.Gateways, w.Witnesses), 15*time.Second))
	}

	busy, err := w.dialQuiet()
	w.Must(err)
	w.Must(ping(busy))
	primary, err := w.Gateway.Primary(w.Ctx, "redis")
	w.Must(err)
	t.Logf("the busy client's longest pause: %v", w.longestPause(busy, fault, w.Lab.Host(primary)))
	w.forAll(len(crowd), func(i int) error { return ping(crowd[i]) })
}

// dialQuiet connects to Redis without keep-alives and without a buffer.
func (w *world) dialQuiet() (net.Conn, error) {
	c, err := w.Lab.Host(client).Dial(w.Ctx, "tcp", netip.AddrPortFrom(lab.VIP4, redisPort).String())
	if err != nil {
		return nil, err
	}
	w.Cleanup(func() { _ = c.Close() })
	return c, c.(*net.TCPConn).SetKeepAlive(false)
}

func ping(c net.Conn) error {
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		return err
	}
	if _, err := fmt.Fprint(c, "PING\r\n"); err != nil {
		return err
	}
	line, err := bufio.NewReaderSize(c, 16).ReadString('\n')
	if err == nil && line != "+PONG\r\n" {
		err = fmt.Errorf("the response to PING is %q", line)
	}
	return err
}

// forAll calls do with the numbers from 0 to n-1, some at a time. It ends the test after an error.
func (w *world) forAll(n int, do func(i int) error) {
	w.Helper()
	const workers = 8
	var running sync.WaitGroup
	for first := range workers {
		running.Go(func() {
			for i := first; i < n && !w.Failed(); i += workers {
				if err := do(i); err != nil {
					w.Errorf("client %d: %v", i, err)
				}
			}
		})
	}
	if running.Wait(); w.Failed() {
		w.FailNow()
	}
}

// longestPause causes a fault under a busy client of Redis, and returns the client's longest wait.
func (w *world) longestPause(c net.Conn, fault rig.Fault, victim *lab.Host) time.Duration {
	w.Helper()
	busy := rig.Repeat(0, func() error { return ping(c) })
	w.cause(fault, victim)
	w.Must(busy.Reach(w.Ctx, busy.Value()+100))
	return w.end(busy)
}

// processorShares returns how many per cent of a core each gateway takes during a time.
func (w *world) processorShares(all []*rig.Gateway, during time.Duration) (shares []float64) {
	used := func(g *rig.Gateway) float64 {
		total, err := g.Host.ProcessorTime()
		w.Must(err)
		return total.Seconds()
	}
	for _, g := range all {
		shares = append(shares, used(g))
	}
	time.Sleep(during)
	for i, g := range all {
		shares[i] = 100 * (used(g) - shares[i]) / during.Seconds()
	}
	return shares
}
