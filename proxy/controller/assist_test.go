package controller

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
)

// newSpreading returns a fake whose service web spreads.
func newSpreading(t *testing.T) *Controller {
	p, _ := newFake(t, t.TempDir())
	t.Cleanup(func() { p.finish(t) })
	p.services[0].Latest().Spreads = true
	return p
}

// otherGateway gives the same response to a number of requests. Then its shard has moved.
type otherGateway struct {
	response ops.Response
	left     int
}

func (g *otherGateway) call([]*catalog.Service) ops.PeerGateways { return g }

func (g *otherGateway) Ask(ops.Request) []ops.Response {
	g.left--
	return []ops.Response{g.response}
}

func (g *otherGateway) Gap() error {
	if g.left < 0 {
		return errors.New("a shard has moved")
	}
	return nil
}

// TestShardMovesDuringDrain moves another gateway's shard at each step of a drain in turn.
func TestShardMovesDuringDrain(t *testing.T) {
	p := newSpreading(t)
	for steps := 0; ; steps++ {
		other := &otherGateway{left: steps}
		outcome, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.DrainServer, Name: "web/s1", Call: other.call})
		isComplete := other.Gap() == nil && steps > 0
		if strings.Contains(outcome.Summary, "safe") != isComplete || (err == nil) != isComplete {
			t.Fatalf("after %d steps: %+v, %v", steps, outcome, err)
		}
		if isComplete {
			return
		}
	}
}

// The deciding gateway calls a machine r1 that is r2 here.
func TestAssistantFindsReplicaByAddress(t *testing.T) {
	const web = "servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]"
	p, _ := newFakeWith(t, strings.Replace(example, web, "servers: [{name: r1, address: a}, {name: r2, address: a}]", 1), t.TempDir())
	t.Cleanup(func() { p.finish(t) })
	addresses := configs.ResolvedAddresses{"a#r1": netip.MustParseAddr("10.9.0.21"), "a#r2": netip.MustParseAddr("10.9.0.22")}
	moveErr := p.loop.call(func() error { return p.addressUpdater.move(addresses) })
	p.services[0].Latest().Spreads = true
	_, runErr := p.Operations().Run(t.Context(), ops.Operation{Action: servers.DrainServer, Name: "web/r2", Confirmed: true})
	if err := errors.Join(moveErr, runErr); err != nil {
		t.Fatal(err)
	}
	ended, cancel := context.WithCancel(t.Context()) // so that no step waits
	cancel()
	drain := ops.Operation{Action: servers.DrainServer, Name: "web/r1"}
	for host, isDrained := range map[string]bool{"10.9.0.21": false, "10.9.0.22": true, "10.9.0.23": false} {
		request := ops.Request{Operation: drain, Step: "await_decision", Services: []string{"web"}, Host: host}
		if _, err := p.Operations().Assist().Do(ended, request); (err == nil) != isDrained {
			t.Errorf("%s: %v", host, err)
		}
	}
}

func TestAssistant(t *testing.T) {
	p := newSpreading(t)
	remoteExecutor := p.Operations().Assist()
	ended, cancel := context.WithCancel(t.Context()) // so that no step waits
	cancel()
	drain := ops.Operation{Action: servers.DrainServer, Name: "web/s1"}
	request := ops.Request{Operation: drain, Step: "await_decision", Services: []string{"web"}, Host: "10.9.0.11"}
	if _, err := remoteExecutor.Do(ended, request); err == nil {
		t.Error("it answers before it has the decision")
	}
	_, runErr := p.Operations().Run(t.Context(), drain)
	if _, err := remoteExecutor.Do(ended, request); err != nil || runErr != nil {
		t.Errorf("with the decision: %v, %v", err, runErr)
	}
	request.Host = "10.9.0.12"
	if _, err := remoteExecutor.Do(ended, request); err == nil {
		t.Error("it answers about another server with the same name")
	}

	freeze := ops.Operation{Action: servers.FreezeService, Name: "web"}
	_, err := remoteExecutor.Do(ended, ops.Request{Operation: freeze, Step: "settle", Services: []string{"web"}})
	during := p.groups[0].State()[0].Task.Kind
	remoteExecutor.Close()
	if after := p.groups[0].State()[0].Task.Kind; during != state.Quiesce || after != state.NoTask {
		t.Errorf("the task is %d during the call and %d after it; %v", during, after, err)
	}
}

// FuzzSteps checks that no request or response of another gateway causes a panic.
func FuzzSteps(f *testing.F) {
	const request = `{"operation": {"action": %q, "name": %q}, "step": %q, "services": ["web"], "host": %q}`
	for _, step := range []string{"count", "probe", "move", "await_up", "await_decision", "select_needs_program", "select_stuck", "new"} {
		f.Add(fmt.Appendf(nil, request, "maint", "web/s2", step, "10.9.0.12"))
		f.Add(fmt.Appendf(nil, request, "thaw", "web", step, ""))
	}
	f.Add([]byte(`{"found": {"rest": [{"connections": 1, "clients": ["c"]}], "losses": {"web": {"all": 1}}, "loads": {"web/s1": {}}}}`))
	f.Fuzz(func(t *testing.T, message []byte) {
		var request ops.Request
		var other otherGateway
		if json.Unmarshal(message, &request) != nil || json.Unmarshal(message, &other.response) != nil {
			return
		}
		runner := newSpreading(t).Operations()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, _ = runner.Assist().Do(ended, request)
		_, _ = runner.Run(ended, ops.Operation{Action: servers.MaintServer, Name: "web/s1", Confirmed: true, Call: other.call})
	})
}
