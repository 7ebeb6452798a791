package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/datapath"
	"sttcp/takeover/replica"
)

// TestMillionInCluster gives a gateway a million made-up connections and a real one. A new standby must get them all, and take
// them over. The test logs how long each step takes.
func TestMillionInCluster(t *testing.T) {
	if !full() {
		t.Skip("needs 2 GiB; set STTCP_FULL=1")
	}
	const madeUp, slots = 1_000_000, 1 << 20
	t.Setenv("STTCP_NODE_MAX_CONNECTIONS", fmt.Sprint(slots))
	w := newWorld(t, lab.Options{}, "g2")
	w.serve(rig.StartRedis)
	config := rig.Config{Voters: []string{"g1", "g2"}, Services: []rig.Service{{Name: "redis", Ports: fmt.Sprint(redisPort)}}}
	timed := func(what string, step func() error) {
		t.Helper()
		began := time.Now()
		w.Must(step())
		t.Logf("%s: %v", what, time.Since(began))
	}
	hasAll := func(st admin.Status) error {
		if st.Starting || st.Services[0].Connections < madeUp {
			return errors.New("it has fewer")
		}
		return nil
	}
	w.Must(w.Start(w.Ctx, config, "g1"))
	first := w.Gateway
	w.Must(first.Until(w.Ctx, "a takeover", isActive("g1")))
	client, err := w.dialQuiet()
	w.Must(err)
	w.Must(errors.Join(ping(client), first.Crash()))
	w.Must(first.Host.Do(func() error { return fillTable(first.Host.File("bpf"), slots, madeUp) }))
	timed("a restart", func() error { return errors.Join(first.Restart(), first.Until(w.Ctx, "all connections", hasAll)) })

	timed("a new standby's start, until it is in sync", func() error { return errors.Join(w.Launch(config, "g2"), w.WaitActive(w.Ctx)) })
	second := w.Node("g2")
	t.Logf("idle: %.2f %% of a core for g1 and g2", w.processorShares(w.Gateways, 5*time.Second))
	timed("sttcp connections", func() error { _, err := first.Command(w.Ctx, "connections"); return err })
	moved, paused := make(chan struct{}), make(chan time.Duration)
	go func() { paused <- w.longestPause(client, moved) }()
	_, err = first.Command(w.Ctx, "switchover", "front4")
	close(moved)
	t.Logf("a busy client's longest pause at a switchover: %v", <-paused)
	w.Must(errors.Join(err, second.Until(w.Ctx, "all connections", hasAll)))
}

// fillTable writes connections to Redis into the last slots of a table whose process has ended. Their clients and servers
// are in networks without a route.
func fillTable(dir string, slots, connections int) error {
	d, err := datapath.Open(datapath.Config{Dir: dir, Connections: slots, Replicates: true})
	if err != nil {
		return err
	}
	defer d.Close()
	err = d.SetServices([]datapath.Service{{
		Destinations: []netip.Addr{lab.VIP4}, Ports: []configs.PortRange{{First: redisPort, Last: redisPort}},
		Source: datapath.SourceClient, Legs: 2, Servers: []datapath.Server{{Addr: lab.VIP4}},
	}})
	record := replica.NewConnRecord()
	record.State, record.Proof.State = replica.ConnState_CONN_STATE_OPEN, replica.ProofState_PROOF_STATE_EQUAL
	record.Destination.Set(netip.AddrPortFrom(lab.VIP4, redisPort))
	for slot := slots - connections; slot < slots && err == nil; slot++ {
		from := netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(slot >> 15)}), uint16(1<<15|slot))
		record.Slot, record.FromClient.InitialSeq, record.ToClient.InitialSeq = uint32(slot), ^uint32(slot), ^uint32(slot)
		record.Client.Set(from)
		for l, leg := range record.Legs {
			leg.State, leg.Close = replica.LegState_LEG_STATE_ESTABLISHED, replica.LegClose_LEG_CLOSE_NONE
			leg.Source.Set(from)
			leg.Server.Set(netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 19, 0, byte(1 + l)}), redisPort))
		}
		err = d.Apply(replica.Append(nil, &replica.Batch{Connections: []*replica.ConnRecord{record}}))
	}
	return err
}
