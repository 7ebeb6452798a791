package controller

import (
	"slices"
	"strings"
	"testing"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/conn"
)

// standbyKernel is a fakeKernel that records the services, and which of them are standby.
type standbyKernel struct {
	*fakeKernel
	services []datapath.Service
	standby  []uint16
}

func (k *standbyKernel) SetServices(all []datapath.Service) error { k.services = all; return nil }
func (k *standbyKernel) SetStandby(serviceShard conn.ServiceShard, isStandby bool) error {
	if isStandby {
		k.standby = append(k.standby, serviceShard.Service())
	}
	return nil
}

// The direct service has a number of its own, which the next daemon keeps. It moves with its service, and its
// connections are not counted.
func TestDirectService(t *testing.T) {
	runDir := t.TempDir()
	first, fake := newFake(t, runDir)
	first.finish(t)
	withTermination := strings.Replace(example, `rejoin: auto`, "ssh: {host_keys: [/key]}", 1)
	second := start(t, withTermination, runDir, fake)
	second.finish(t)
	id := second.services[1].DirectID

	fake.connections = []conn.Conn{{Service: id, IsDirect: true}}
	k := &standbyKernel{fakeKernel: fake}
	p := start(t, withTermination, runDir, k)
	defer p.finish(t)
	if n := countConnections(p.plane); n != 0 || p.services[1].DirectID != id {
		t.Errorf("%d connections are counted; the number is %d, and was %d", n, p.services[1].DirectID, id)
	}
	if err := p.Shard("front").SetStandby(true); err != nil {
		t.Fatal(err)
	}
	if direct := k.services[2]; direct.ID != id || direct.ParentID != p.services[1].ID || direct.Termination != conn.TerminationDirect {
		t.Errorf("the direct service is %+v", direct)
	}
	if slices.Sort(k.standby); !slices.Equal(k.standby, []uint16{0, 1, 2, 3}) {
		t.Errorf("the services %v are standby, want all four", k.standby)
	}
}
