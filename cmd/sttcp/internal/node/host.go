package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"sttcp/takeover/vip"
)

// The gateway needs objects on the host: programs on interfaces, routing rules and virtual IPs. Other
// software can remove them, for example when it recreates an interface. This file restores them.

// watchHost starts to watch the host's network. This happens before the data plane lists the interfaces,
// so that it misses none.
func (g *gateway) watchHost() error {
	w, err := g.parts.watch(func(remover string) {
		select {
		case g.changed <- remover:
		default: // a change is already pending
		}
	})
	if err != nil {
		return err
	}
	g.done.add("stop watching the host's network", func(context.Context) error { return w.Close() })
	return nil
}

// interfaceLimit limits how long a start waits for an interface of the configuration.
const interfaceLimit = 30 * time.Second

// ensure adds addresses to the host. It waits for missing interfaces, and attaches the data plane to them first.
func (g *gateway) ensure(all []vip.Addr) (added []vip.Addr, err error) {
	for limit := time.After(interfaceLimit); ; {
		more, err := g.parts.ensure(all)
		added = append(added, more...)
		if !errors.Is(err, vip.ErrNoInterface) {
			return added, err
		}
		g.log.Warn("waiting for an interface", "error", err, "limit", interfaceLimit)
		select {
		case <-limit:
			return added, err
		case <-g.starting.Done():
			return added, fmt.Errorf("wait for an interface: %w", g.starting.Err())
		case <-g.changed:
		}
		if _, err := g.proxy.PrepareHost(); err != nil {
			return added, err
		}
	}
}

func (g *gateway) startRestoreLoop() error {
	g.runUntilStop("stop restoring the host's network", g.restoreLoop)
	return nil
}

// runUntilStop starts a loop, and adds a clean-up step with a name that ends it.
func (g *gateway) runUntilStop(step string, loop func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	var ended sync.WaitGroup
	ended.Go(func() { loop(ctx) })
	g.done.add(step, func(context.Context) error {
		cancel()
		ended.Wait()
		return nil
	})
}

// After maxRemovals removals within a minute, somebody probably removes the objects on purpose. The
// loop then restores them only every removalPause.
const (
	maxRemovals  = 3
	removalPause = 10 * time.Second
)

// restoreLoop restores the gateway's objects when the host's network has changed, and regularly. It
// logs an error only if it differs from the last one.
func (g *gateway) restoreLoop(ctx context.Context) {
	sweep := time.NewTicker(g.parts.sweep)
	defer sweep.Stop()
	routers := time.NewTicker(checkRoutersEvery)
	defer routers.Stop()
	var removals []time.Time // times of the last removals
	for last := ""; ; {
		remover := ""
		select {
		case <-ctx.Done():
			return
		case <-routers.C:
			checkRouters(g.shards)
			if last == "" {
				continue // after an error, the loop tries again at this interval too
			}
		case <-sweep.C:
		case remover = <-g.changed:
		}
		if n := len(removals); n == maxRemovals && time.Since(removals[0]) < time.Minute && time.Since(removals[n-1]) < removalPause {
			continue
		}
		restored, err := g.restore()
		if len(restored) > 0 {
			g.log.Warn("restored objects that the gateway needs on this host",
				"missing", restored, "removed_by", remover, "to_stop_the_gateway", fmt.Sprint("kill ", os.Getpid()))
			removals = append(removals, time.Now())
			removals = removals[max(0, len(removals)-maxRemovals):]
		}
		now := ""
		if err != nil {
			now = err.Error()
		}
		if now != "" && now != last {
			g.log.Error("cannot restore objects that the gateway needs on this host; will retry", "error", now)
		}
		last = now
	}
}

const checkRoutersEvery = time.Second

// restore attaches the data plane where it is missing, then adds missing virtual IPs, so that no packet passes the data plane by.
func (g *gateway) restore() (restored []string, err error) {
	restored, err = g.proxy.PrepareHost()
	errs := []error{err}
	var all []vip.Addr
	if g.member == nil {
		g.claimAgain()
		all = g.unclaimed.without(vipAddrs(g.cfg))
	}
	for _, v := range g.shards {
		v.mu.Lock()
		defer v.mu.Unlock() // so that StandBy removes the addresses afterwards
		if v.isActive {
			all = append(all, v.addrs...)
		}
	}
	g.sharing.mu.Lock()
	defer g.sharing.mu.Unlock()
	added, err := g.parts.ensure(slices.Concat(all, g.sharing.addrs))
	errs = append(errs, err)
	for _, a := range added {
		restored = append(restored, "virtual IP "+a.String())
	}
	if len(added) > 0 {
		g.announcer.Repeat(added)
	}
	return restored, errors.Join(errs...)
}
