package pauses

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// promise is a pause that README.md or docs/GUARANTEES.md names, for a service with two legs and the default timers.
type promise struct {
	name     string
	workload workload
	keys     string // of the service
	fault    rig.Fault
	victim   func(*world.World) *lab.Host
	pause    time.Duration
}

// workload is the servers' program, and the request that client number n repeats.
type workload struct {
	serve world.StartServer
	ask   func(c *rig.Conn, n int) error
}

var (
	equalResponses = workload{world.TestServer(80), askForEcho}
	// datedResponses differ in their Date header if a new second begins between the two servers' responses.
	datedResponses = workload{(&world.WebDialog{IsNameless: true}).Serve, askForPage}
	// maskedResponses always differ in the server's name.
	maskedResponses = workload{(&world.WebDialog{}).Serve, askForPage}
)

func askForEcho(c *rig.Conn, n int) error { return c.Ask(fmt.Sprint("say ", n), fmt.Sprint(n)) }
func askForPage(c *rig.Conn, n int) error { return (&world.WebDialog{Address: lab.VIP4}).Ask(c, n) }

func primary(w *world.World) *lab.Host { return w.PrimaryHost() }
func backup(w *world.World) *lab.Host  { return w.Lab.Host(rig.OtherServer(primary(w).Name)) }
func gateway(w *world.World) *lab.Host { return w.Gateway.Host }

const (
	stateful = world.Stateful + "\nprotocol: http"
	// rareChecks is the longest interval of a stateful service in configs/examples/applications. These files have no other timers.
	rareChecks = "\nhealth: {interval: 1s}"
)

var promises = []promise{
	{"server killed", datedResponses, "", rig.Killed, primary, 300 * time.Millisecond},
	{"server cut off", datedResponses, "", rig.CutOff, primary, 600 * time.Millisecond},
	{"server cut off, HTTP checks", datedResponses, "protocol: http\nlegs: 2", rig.CutOff, primary, 600 * time.Millisecond},
	{"server hangs", datedResponses, "", rig.Paused, primary, 4 * time.Second},
	{"stateful primary killed", datedResponses, stateful, rig.Killed, primary, 300 * time.Millisecond},
	{"stateful backup killed", datedResponses, stateful, rig.Killed, backup, 300 * time.Millisecond},
	{"stateful primary loses power", datedResponses, stateful, rig.PoweredOff, primary, 3 * time.Second},
	{"stateful primary loses power, rare checks", datedResponses, stateful + rareChecks, rig.PoweredOff, primary, 3 * time.Second},
	{"daemon killed", equalResponses, "", rig.DaemonKilled, gateway, 100 * time.Millisecond},
	{"daemon killed, masked responses", maskedResponses, world.WebKeys, rig.DaemonKilled, gateway, 900 * time.Millisecond},
	{"gateway dies", datedResponses, "", rig.PoweredOff, gateway, 900 * time.Millisecond},
	{"gateway of a stateful service dies", datedResponses, stateful, rig.PoweredOff, gateway, 900 * time.Millisecond},
	{"gateway stopped", datedResponses, "", rig.ShutDown, gateway, 300 * time.Millisecond},
	{"switchover", datedResponses, "", rig.Switchover, gateway, 300 * time.Millisecond},
}

// TestPauses measures the longest wait of 50 clients in five runs of each fault. As in the documents, the figure is the median
// run's, in tenths of a second. A single run may take one more retransmission, which doubles the pause (RFC 6298, 5.5).
func TestPauses(t *testing.T) {
	labtest.NeedTiming(t)
	const runs, minRTO = 5, 200 * time.Millisecond
	for _, p := range promises {
		t.Run(p.name, func(t *testing.T) {
			var pauses []time.Duration
			for run := range runs {
				// The runs meet the health checks and the heartbeats at different points of their intervals.
				phase := time.Duration(run) * 50 * time.Millisecond
				t.Run(fmt.Sprint(run), func(t *testing.T) {
					pause := p.measure(t, phase).Round(time.Millisecond)
					labtest.Within(t, "the pause", pause, 2*p.pause+minRTO) // a run that fails shows its gateways' logs
					pauses = append(pauses, pause)
				})
			}
			if len(pauses) < runs {
				return // a run has failed, or was not selected
			}
			slices.Sort(pauses)
			labtest.Within(t, fmt.Sprint("the median of ", pauses), pauses[runs/2].Round(100*time.Millisecond), p.pause)
		})
	}
}

// measure causes the fault in a new cluster, and returns the longest wait of a client.
func (p promise) measure(t *testing.T, phase time.Duration) time.Duration {
	const clients, think = 50, 50 * time.Millisecond
	nodes := []string{"g1", "g2"}
	if strings.Contains(p.keys, world.Stateful) {
		nodes = append(nodes, "w1")
	}
	w := world.New(t, lab.Options{}, nodes[1:]...)
	w.Serve(p.workload.serve)
	w.MustStart(rig.Config{Voters: nodes, Services: []rig.Service{{Name: "web", Ports: "80", Extra: p.keys}}})
	var all []*rig.Client
	var newest *rig.Conn
	for n := range clients {
		c := w.Dial(lab.VIP4, 80)
		w.Must(p.workload.ask(c, n))
		all = append(all, rig.Repeat(think, func() error { return p.workload.ask(c, n) }))
		newest = c
	}
	w.WaitReplicated(newest)
	victim := p.victim(w)
	time.Sleep(phase)
	w.Cause(p.fault, victim)
	w.Must(all[0].Reach(w.Ctx, all[0].Value()+10)) // a gateway that stops hands over a moment later
	return w.End(all...)
}
