package controller

import (
	"errors"
	"fmt"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
)

// The methods in this file implement ops.Group. They must not run in the loop.

func (g *group) Catalog() catalog.Group { return g.catalog.Latest() }

func (g *group) Health(service int) *health.Monitor { return g.services[service].health }

func (g *group) WhereActive() string { return g.leadership.firstShard.whereActive() }

func (g *group) State() []*state.Service {
	flushBatches(g.loop, g)
	return g.services.latest()
}

func (g *group) Loads(connections *inventory.Inventory) [][]servers.ConnCounts {
	return g.counter.loads(connections.CountByClass, &connCountTarget{})
}

func (g *group) Do(operation servers.Operation, loads [][]servers.ConnCounts, closesSome bool) (result ops.GroupResult, err error) {
	err = g.loop.call(func() (err error) {
		g.batch.flush()
		result.Cost, err = g.machine.Cost(operation, loads)
		if err != nil {
			return err
		}
		if closesSome && !operation.Confirmed {
			return fmt.Errorf("%s %s: %w", operation.Action, operation.Name, servers.ErrUnconfirmed)
		}
		prevReturn := g.lastReturn
		effects, err := g.machine.Do(time.Now(), operation)
		if operation.IsPreview {
			return err
		}
		g.carryOut(effects)
		g.groupState.unstored = decisionsVersion{g.machine, g.groupState.newest.Number}
		g.groupState.file.writeSoon()
		if operation.Action == servers.FreezeService {
			result.FreezeID = g.machine.FreezeID(operation.Target)
		}
		if g.lastReturn != prevReturn {
			result.Returned = g.lastReturn
		}
		return err
	})
	return result, err
}

func (g *group) IsStored() (isStored bool, err error) {
	err = g.loop.call(func() error {
		isStored = g.groupState.unstored == decisionsVersion{}
		if !isStored && (g.groupState.unstored.machine != g.machine || g.leadership.isPassive()) {
			return ops.ErrReplaced
		}
		return nil
	})
	return isStored, err
}

var errBusy = errors.New("another command for it is running; wait for it, or interrupt it")

func (g *group) Assign(service int, task state.JoinTask) (end func(), err error) {
	p := g.publishers[service]
	replace := func(prev, next state.JoinTask) error {
		return g.loop.call(func() error {
			if p.task != prev {
				return fmt.Errorf("service %s: %w", p.service.Name, errBusy)
			}
			p.task = next
			g.publish()
			return nil
		})
	}
	if err := replace(state.JoinTask{}, task); err != nil {
		return nil, err
	}
	return func() { _ = replace(task, state.JoinTask{}) }, nil // after Close, the next daemon begins without tasks
}
