package datapath

import (
	"fmt"
	"time"

	"github.com/cilium/ebpf"

	"sttcp/proxy/types/conn"
)

// Counters returns the data plane's counters.
func (d *Datapath) Counters() (Counters, error) {
	var each []planeCounts
	if err := d.objs.Counters.Lookup(uint32(0), &each); err != nil {
		return Counters{}, fmt.Errorf("read counters: %w", err)
	}
	sum := Counters{Dropped: map[string]uint64{}}
	sum.StoreUsed, sum.StoreSize = d.store.fill()
	for _, c := range each {
		sum.Packets += c.Packets
		sum.Connections += c.Connections
		sum.Switches += c.Switches
		sum.CopiesLost += c.CopiesLost
		sum.EndsLost += c.EndsLost
		sum.EventsRefused += c.EventsRefused
		sum.Passed += c.Passed
		for reason := conn.DropNone + 1; reason < conn.Drops; reason++ {
			sum.Dropped[conn.DropReasonNames[reason]] += c.Drops[reason]
		}
	}
	return sum, d.countServices(&sum)
}

// ResetTraffic sets the counters of the service with an ID to 0.
func (d *Datapath) ResetTraffic(service uint16) error {
	d.table.resetTurnCounts(service)
	if err := d.objs.ServiceTraffic.Put(uint32(service), make([]planeTraffic, ebpf.MustPossibleCPU())); err != nil {
		return fmt.Errorf("reset counters of service %d: %w", service, err)
	}
	return nil
}

// countServices adds the traffic of each existing service, and the waits for its servers.
func (d *Datapath) countServices(sum *Counters) error {
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	sum.Services = map[uint16]Traffic{}
	sum.Waits = map[uint16]Waits{}
	for id, service := range d.services.byID {
		var each []planeTraffic
		if err := d.objs.ServiceTraffic.Lookup(uint32(id), &each); err != nil {
			return fmt.Errorf("read counters of service %d: %w", id, err)
		}
		t := Traffic{Queued: int(d.queues.lengths[id].Load()), Turns: d.table.turnCounts(id)}
		for _, c := range each {
			t.Connections += c.Connections
			t.FromClient += c.FromClient
			t.ToClient += c.ToClient
			t.DuplicateWrites += c.DuplicateWrites
		}
		// After a handover the sums can be negative: a connection may subtract bytes that the previous gateway has counted
		// (new_bytes in plane.c).
		t.FromClient = uint64(max(0, int64(t.FromClient)))
		t.ToClient = uint64(max(0, int64(t.ToClient)))
		sum.Services[id] = t
		if err := d.countWaits(sum, service); err != nil {
			return err
		}
	}
	return nil
}

func (d *Datapath) countWaits(sum *Counters, service Service) error {
	if service.Legs == 1 {
		return nil
	}
	for _, server := range service.Servers {
		var each []planeWaits
		if err := d.objs.ServerWaits.Lookup(uint32(server.ID), &each); err != nil {
			return fmt.Errorf("read counters of server %d: %w", server.ID, err)
		}
		var w Waits
		for _, c := range each {
			w.Responses += c.Responses
			w.Behind += c.Behind
			w.Ahead += c.Ahead
			w.Time += time.Duration(c.Millis) * time.Millisecond
		}
		sum.Waits[server.ID] = w
	}
	return nil
}
