package scale

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestIdleCrowd fails the primary of a stateful Redis in a cluster with many idle connections, which must all go on. It
// logs what they cost: the gateways' processor time, and the pause of one busy client. STTCP_FULL=1 has 19,900
// connections, which fit a limit of 20,000 open files. STTCP_FULL=all compares them with 100.
func TestIdleCrowd(t *testing.T) {
	sizes, faults := labtest.Size([]int{500}, []int{19_900}, []int{100, 19_900}), []rig.Fault{rig.Killed}
	if labtest.Full() {
		faults = append(faults, rig.CutOff)
	}
	for _, fault := range faults {
		for _, size := range sizes {
			t.Run(fmt.Sprintf("%s/%d", fault.Name, size), func(t *testing.T) { idleCrowd(t, fault, size) })
		}
	}
}

func idleCrowd(t *testing.T, fault rig.Fault, size int) {
	nodes := []string{"g1", "g2", "w1"}
	w := world.New(t, lab.Options{}, nodes[1:]...)
	w.Serve(rig.StartRedis)
	for _, host := range []string{"s1", "s2"} {
		_, err := w.Lab.Host(host).Run(w.Ctx, "redis-cli", "config", "set", "maxclients", strconv.Itoa(size+20))
		w.Must(err)
	}
	w.MustStart(rig.Config{Voters: nodes, Services: []rig.Service{{Name: "redis", Ports: strconv.Itoa(world.RedisPort), Extra: world.Stateful}}})
	crowd := make([]net.Conn, size)
	w.ForAll(len(crowd), func(i int) (err error) {
		if crowd[i], err = dialQuiet(w); err != nil {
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
	if labtest.Exhaustive() {
		t.Logf("idle: %.2f %% of a core for g1, g2 and w1", processorShares(w, slices.Concat(w.Gateways, w.Witnesses), 15*time.Second))
	}

	busy, err := dialQuiet(w)
	w.Must(err)
	w.Must(ping(busy))
	primary, err := w.Gateway.Primary(w.Ctx, "redis")
	w.Must(err)
	t.Logf("the busy client's longest pause: %v", longestPause(w, busy, fault, w.Lab.Host(primary)))
	w.ForAll(len(crowd), func(i int) error { return ping(crowd[i]) })
}

// dialQuiet connects to Redis without keep-alives and without a buffer.
func dialQuiet(w *world.World) (net.Conn, error) {
	c, err := w.Lab.Host(world.ClientHost).Dial(w.Ctx, "tcp", netip.AddrPortFrom(lab.VIP4, world.RedisPort).String())
	if err != nil {
		return nil, err
	}
	w.Cleanup(func() { _ = c.Close() })
	return c, c.(*net.TCPConn).SetKeepAlive(false)
}

func ping(c net.Conn) error {
	if err := c.SetDeadline(time.Now().Add(world.Patience)); err != nil {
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

// longestPause causes a fault under a busy client of Redis, and returns the client's longest wait.
func longestPause(w *world.World, c net.Conn, fault rig.Fault, victim *lab.Host) time.Duration {
	w.Helper()
	busy := rig.Repeat(0, func() error { return ping(c) })
	w.GoesOn(busy)
	w.Cause(fault, victim)
	w.Must(busy.Reach(w.Ctx, busy.Value()+100))
	return w.End(busy)
}

// processorShares returns how many per cent of a core each gateway takes during a time.
func processorShares(w *world.World, all []*rig.Gateway, during time.Duration) (shares []float64) {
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

// TestCrowdJoins restarts a server of many idle connections, and logs when all have their backups again. Each one has a
// name in its session, which it must still have after the other server's death. STTCP_FULL=1 uses 10,000 connections.
func TestCrowdJoins(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	size := 200
	if labtest.Full() {
		size = 10_000
	}
	w := world.New(t, lab.Options{})
	serve := func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartRedisWith(ctx, h, "--maxclients", strconv.Itoa(size+20))
	}
	waitProtected := func(want int) {
		t.Helper()
		err := lab.Until(labtest.Limit(t, world.Patience).Ctx, fmt.Sprintf("%d protected connections", want), func() error {
			if s := w.Service("svc"); s.ProtectedConnections != want || s.Connections != size {
				return fmt.Errorf("%d of %d are protected; joins: %+v", s.ProtectedConnections, s.Connections, s.Joins)
			}
			return nil
		})
		w.Must(err)
	}
	w.Serve(serve)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(world.RedisPort), Extra: "protocol: redis"}}})
	crowd := make([]*rig.Conn, size)
	w.ForAll(size, func(i int) error {
		c, err := dialQuiet(w)
		if err != nil {
			return err
		}
		crowd[i] = &rig.Conn{TCPConn: c.(*net.TCPConn), Reader: bufio.NewReaderSize(c, 16)}
		return errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), crowd[i].Ask(world.RESP("CLIENT", "SETNAME", strconv.Itoa(i)), "+OK"))
	})
	waitProtected(size)

	w.Must(w.Servers["s1"].Kill())
	waitProtected(0)
	w.WaitLegs(crowd[0], "s2") // a program that is back before its port is checked seems to have closed on purpose
	w.ServeOn("s1", serve)
	returned := time.Now()
	waitProtected(size)
	t.Logf("%d connections have their backups again after %v", size, time.Since(returned).Round(time.Millisecond))

	w.Must(w.Servers["s2"].Kill())
	w.ForAll(size, func(i int) error {
		return errors.Join(crowd[i].SetDeadline(time.Now().Add(world.Patience)), world.WantString(crowd[i], world.RESP("CLIENT", "GETNAME"), strconv.Itoa(i)))
	})
	w.CheckNoErrors()
}
