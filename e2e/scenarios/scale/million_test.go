package scale

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/bits"
	"net/netip"
	"slices"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/catalog"
	"sttcp/takeover/replica"
)

// TestMillionInCluster gives a gateway a million made-up connections and a real one. A new standby must get them all, and take
// them over. The test logs how long each step takes.
func TestMillionInCluster(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs 2 GiB; set STTCP_FULL=1")
	}
	const madeUp, slots = 1_000_000, 1 << 20
	t.Setenv("STTCP_NODE_MAX_CONNECTIONS", fmt.Sprint(slots))
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(rig.StartRedis)
	config := rig.Config{Voters: []string{"g1", "g2"}, Services: []rig.Service{{Name: "redis", Ports: fmt.Sprint(world.RedisPort)}}}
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
	w.Must(first.Until(w.Ctx, "a takeover", world.IsActive("g1")))
	client, err := dialQuiet(w)
	w.Must(err)
	w.Must(errors.Join(ping(client), first.Crash()))
	w.Must(first.Host.Do(func() error { return fillTable(first.Host.File("bpf"), slots, madeUp) }))
	timed("a restart", func() error { return errors.Join(first.Restart(), first.Until(w.Ctx, "all connections", hasAll)) })

	timed("a new standby's start, until it is in sync", func() error { return errors.Join(w.Launch(config, "g2"), w.WaitActive(w.Ctx)) })
	second := w.Node("g2")
	t.Logf("idle: %.2f %% of a core for g1 and g2", processorShares(w, w.Gateways, 5*time.Second))
	timed("sttcp connections", func() error { _, err := first.Command(w.Ctx, "connections"); return err })
	t.Logf("a busy client's longest pause at a switchover: %v", longestPause(w, client, rig.Switchover, first.Host))
	w.Must(second.Until(w.Ctx, "all connections", hasAll))
}

// fillTable writes connections to Redis into the last slots of a table whose daemon has ended. Their clients and servers
// are in networks without a route.
func fillTable(dir string, slots, connections int) error {
	d, err := datapath.Open(datapath.Config{Dir: dir, Connections: slots, Replicates: true})
	if err != nil {
		return err
	}
	defer d.Close()
	err = d.Services.SetServices([]datapath.Service{{
		Destinations: []netip.Addr{lab.VIP4}, Ports: []configs.PortRange{{First: world.RedisPort, Last: world.RedisPort}},
		Source: datapath.SourceClient, Legs: 2,
		Servers: []datapath.Server{{Server: catalog.Server{Server: configs.Server{Address: lab.VIP4, Weight: 1}}}},
	}})
	layout, constants := &replica.Layout{}, map[uint64]string{1: "PHASE_SERVING", 2: "LEG_ESTABLISHED"}
	for _, name := range slices.Sorted(maps.Keys(fieldsOfSlot(0))) {
		layout.Fields = append(layout.Fields, &replica.Field{Name: name, Constants: constants})
	}
	for slot := slots - connections; slot < slots && err == nil; slot++ {
		record, values := &replica.Record{Slot: uint32(slot)}, fieldsOfSlot(uint32(slot))
		for _, field := range layout.Fields {
			record.Values = append(record.Values, values[field.Name])
		}
		err = d.Replication.Apply(&replica.Batch{Layout: layout, Records: []*replica.Record{record}})
	}
	return err
}

// fieldsOfSlot returns the values of one of fillTable's records, by name.
func fieldsOfSlot(slot uint32) map[string]uint64 {
	values := map[string]uint64{
		"conn.phase": 1, "conn.leg[0].state": 2, "conn.leg[1].state": 2, "conn.client.iss": uint64(^slot), "conn.sent.iss": uint64(^slot),
	}
	set := func(address, port string, at netip.AddrPort) { // both are in network byte order
		bytes := at.Addr().As16()
		values[address+".word[2]"] = uint64(binary.LittleEndian.Uint32(bytes[8:]))
		values[address+".word[3]"] = uint64(binary.LittleEndian.Uint32(bytes[12:]))
		values[port] = uint64(bits.ReverseBytes16(at.Port()))
	}
	at := func(a, b, c, d byte, port uint16) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{a, b, c, d}), port)
	}
	from := at(198, 18, 0, byte(slot>>15), uint16(1<<15|slot))
	for end, packets := range map[string]struct{ from, to netip.AddrPort }{
		"end[0].to": {from, at(198, 19, 0, 1, world.RedisPort)},
		"end[1].to": {from, at(198, 19, 0, 2, world.RedisPort)},
		"end[2].to": {netip.AddrPortFrom(lab.VIP4, world.RedisPort), from},
	} {
		set(end+".src", end+".sport", packets.from)
		set(end+".dst", end+".dport", packets.to)
	}
	return values
}
