package consistency

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

func TestMain(m *testing.M) {
	rig.ServeIfAsked()
	m.Run()
}

// runWithSpread is the promise test for three gateways that share the address. The operator gives commands to
// each of them. Only the services without data and the replicated ones spread; the others stay in the first shard.
func runWithSpread(t *testing.T) {
	all := slices.Concat([]subject{
		{name: "no data with a session", store: newMirrorStore(), hasNoData: true, keys: "session: {replay: nothing, framing: lines}"},
		{name: "no data", store: newMirrorStore(), hasNoData: true, getsNoBackups: true},
	}, subjects)
	spread := &rig.Spread{Gateways: 3, Shards: 3, StaysPut: true}
	for i, s := range all {
		// The long form has the subjects that spread, and the first stateful subject.
		if runs := labtest.Size(i == 0, i < 3 || s.replication != nil, true); !runs {
			continue
		}
		t.Run("spread/"+s.name, func(t *testing.T) {
			t.Parallel()
			newOperator(t, s, spread.Names(), spread).play()
		})
	}
}

var spreadActions = []action{
	{name: "a shard moves", do: func(o *operator) { o.command("switchover %s", pick(o.random, o.status().VirtualIPs).Name) }},
	{name: "rebalance", do: func(o *operator) { o.command("switchover front --rebalance") }},
	{name: "the router hashes anew", do: func(o *operator) { o.Must(o.Rehash()) }},
	{name: "several drains", do: (*operator).drainRepeatedly},
	{name: "a gateway crashes", do: (*operator).crashSharingGateway, dropsSessions: true},
}

// drainRepeatedly drains servers while a single client is connected, so that only one gateway can know an objection.
func (o *operator) drainRepeatedly() {
	if o.replication != nil {
		return
	}
	for range 4 {
		o.repair()
		for _, w := range o.writers[1:] {
			w.isBusy.Store(false)
			w.hangUp()
		}
		o.Until("a write", func() error { return o.writers[0].write(0) })
		o.drain()
		o.collect()
	}
}

// chooseGateway waits until each gateway sees all shards. They take turns at being o.Gateway.
func (o *operator) chooseGateway() {
	for _, g := range o.Gateways {
		o.Must(g.WaitComplete(o.Ctx))
	}
	o.Gateway = o.Gateways[(o.counts["actions"]+o.counts["commands"])%len(o.Gateways)]
}

// crashSharingGateway lets a gateway's machine fail until the others have its shards.
func (o *operator) crashSharingGateway() {
	o.status()
	crashed := o.Gateway
	others := o.Others(crashed)
	reconnect, err := crashed.Host.Isolate()
	o.Must(err, crashed.Crash(), o.RouteShared(others...))
	o.Must(others[0].Until(o.Ctx, "a takeover", func(st admin.Status) error {
		for _, shard := range st.VirtualIPs {
			if shard.Active == "" || shard.Active == crashed.Host.Name {
				return fmt.Errorf("%+v", shard)
			}
		}
		return nil
	}))
	o.Must(crashed.Restart(), reconnect())
	o.status()
	o.Must(o.RouteShared(o.Gateways...))
}

// mirror is a connection to a server without data. The test keeps the values, as a shared database would, and the server
// repeats each one. So only the promises about connections can break.
type mirror struct {
	*rig.Conn
	values *sync.Map
}

func newMirrorStore() store {
	const port = 7000
	values := &sync.Map{}
	return store{
		name: "tcp", port: port,
		start: func(ctx context.Context, h *lab.Host) (*lab.Process, error) { return rig.StartTestServer(ctx, h, port) },
		login: func(_ *lab.Host, c *rig.Conn) (database, error) {
			return mirror{c, values}, c.Ask("say hello", "hello")
		},
	}
}

func (m mirror) execute(r request) (string, error) {
	if r.verb == write {
		m.values.Store(r.key, r.value)
	}
	stored, _ := m.values.Load(r.key)
	value := fmt.Sprint(stored)
	return value, m.Ask("say "+value, value)
}

func (m mirror) dump() (string, error) {
	var dump strings.Builder
	for key, value := range m.values.Range {
		fmt.Fprintln(&dump, key, value)
	}
	return dump.String(), nil
}

func (mirror) checkIdle() error  { return nil }
func (mirror) load(string) error { return nil }
