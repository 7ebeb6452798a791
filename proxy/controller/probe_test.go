package controller

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// probedLeg is a data plane with one leg, whose server answers its probe at a given time.
type probedLeg struct {
	connReader
	answersAt time.Time
}

func (p probedLeg) Connections(yield func(conn.Conn) bool) error {
	yield(conn.Conn{State: conn.StateOpen, Age: time.Hour, Legs: []conn.Leg{{Up: true, IsSuspect: time.Now().Before(p.answersAt)}}})
	return nil
}

// An answer counts if it has arrived by the timeout, although the daemon has not looked since.
func TestProbeLooksOnceMore(t *testing.T) {
	service := &catalog.Service{Config: &configs.Service{Ports: []configs.PortRange{{First: 7, Last: 7}}}, Servers: make([]catalog.Server, 1)}
	monitor := health.NewMonitor(service, health.MonitorFuncs{})
	synctest.Test(t, func(t *testing.T) {
		const timeout = 10 * time.Millisecond
		for delay, counts := range map[time.Duration]bool{timeout / 2: true, 2 * timeout: false} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			probe := servers.ProbeLegs{Since: time.Now(), OpenedBy: time.Now()}
			answer := legProbe{service, probedLeg{answersAt: time.Now().Add(delay)}}.awaitAnswer(ctx, probe, monitor)
			cancel()
			if (answer == servers.KeptConnection) != counts {
				t.Errorf("an answer after %v gives the result %v", delay, answer)
			}
		}
	})
}
