package grayfailures

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// rule is a rule of the oracle. Its value says how the rule is broken.
type rule string

const (
	newErrors   rule = "rule 1, errors that HAProxy's clients lack"
	repeats     rule = "rule 2, repeated requests"
	fewServed   rule = "rule 3, too few successful responses"
	notRestored rule = "rule 4, not as before"
)

// verdict has the evidence for each broken rule, and nil for each rule that holds.
type verdict map[rule]error

// applyRules checks a service after its clients have ended.
func applyRules(r row, svc service, gateway, control *side) verdict {
	ours, theirs := gateway.crowds[svc], control.crowds[svc]
	return verdict{
		newErrors:   checkErrors(ours, theirs),
		repeats:     checkRepeats(gateway, svc),
		fewServed:   checkSuccesses(ours, theirs),
		notRestored: checkRestored(r, ours),
	}
}

// checkErrors is rule 1: the gateway's clients have no kind of error that HAProxy's lack.
func checkErrors(ours, theirs *clientGroup) (err error) {
	for kind, count := range ours.outcomes {
		if kind != success && theirs.outcomes[kind] == 0 {
			err = errors.Join(err, fmt.Errorf("%d times %q", count, kind))
		}
	}
	return err
}

// checkRepeats is rule 2: no request is begun more often than the service has legs. A GET may be begun again if its
// server has died. No row lets a server hang for long enough to count as dead.
func checkRepeats(s *side, svc service) error {
	begun := map[string]int{}
	for _, h := range s.servers {
		p := s.programs[h][svc]
		for request := range strings.Lines(p.Log()) {
			begun[request]++
		}
		for request := range strings.Lines(p.logAtDeath) {
			if strings.HasPrefix(request, "GET") {
				begun[request]--
			}
		}
	}
	var repeated []string
	for request, count := range begun {
		if count > svc.legs {
			repeated = append(repeated, strings.TrimSpace(request))
		}
	}
	if len(repeated) > 0 {
		return fmt.Errorf("%d requests, such as %s", len(repeated), repeated[0])
	}
	return nil
}

// checkSuccesses is rule 3: the clients get at least 0.9 of HAProxy's successful responses. A stateful service may pause
// instead, but rule 1 limits the pause to the clients' patience.
func checkSuccesses(ours, theirs *clientGroup) error {
	if ours.service == stateful {
		return nil
	}
	if got, want := ours.outcomes[success], theirs.outcomes[success]; 10*got < 9*want {
		return fmt.Errorf("%d instead of %d", got, want)
	}
	return nil
}

// recoveryTime is how long rule 4 waits.
const recoveryTime = 15 * time.Second

// checkRestored is rule 4: without an operator, each server is up again, and a new connection is protected.
func checkRestored(r row, c *clientGroup) error {
	ctx, giveUp := context.WithTimeout(c.side.ctx, recoveryTime)
	defer giveUp()
	scene := c.side.scene
	if len(scene.Gateways) > 1 {
		if err := scene.WaitActive(ctx); err != nil {
			return err
		}
	}
	b := &keepAliveClient{clientGroup: c, patience: patience}
	defer b.close()
	if c.service == stateful && r.losesWrites {
		return b.request("GET", "") // a server must stay out until its data are restored, but the service goes on
	}
	err := lab.Until(ctx, "all servers to be up", func() error {
		list, err := scene.Gateway.Admin.Servers(ctx)
		for _, server := range list {
			if server.Service != c.service.name || server.State == "up" {
				continue
			}
			if server.State == "stale" {
				giveUp() // only an operator ends this state
			}
			return fmt.Errorf("%s is %s: %s", server.Name, server.State, server.Reason)
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := b.request("GET", ""); err != nil {
		return err
	}
	return waitProtected(ctx, scene.Gateway.Admin, b.conn.LocalAddr().String())
}

func waitProtected(ctx context.Context, gateway *admin.Client, client string) error {
	return lab.Until(ctx, "a new connection to be protected", func() error {
		list, err := gateway.Connections(ctx, admin.ConnFilter{Client: client})
		switch {
		case err != nil:
			return err
		case len(list.Connections) == 0:
			return errors.New("the gateway does not list the connection")
		case !list.Connections[0].Protected:
			return errors.New(list.Connections[0].Unprotected)
		}
		return nil
	})
}

// holders returns the active gateway of each virtual IP of a cluster. The term also shows a takeover that was reversed.
func (s *side) holders(t labtest.T) (list []string) {
	status, err := s.scene.Gateway.Admin.Status(s.ctx)
	t.Must(err)
	for _, v := range status.VirtualIPs {
		list = append(list, fmt.Sprintf("%s at %s in term %d", v.Name, v.Active, v.Term))
	}
	return list
}
