package node

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"sttcp/cmd/sttcp/internal/names"
)

// firstLookupTime limits how long a start waits for the addresses of new host names. Later answers move the servers.
const firstLookupTime = time.Second

// resolveNames gives the servers with host names their addresses. It waits for the resolver only if the former daemon has not
// looked up all names, because a name server that hangs would delay each reload.
func (g *gateway) resolveNames() error {
	all := g.cfg.HostNames()
	g.resolver = names.NewResolver(all)
	g.done.add("stop looking up host names", func(context.Context) error {
		g.resolver.Close()
		return nil
	})
	watcher := &g.record.Names
	isNew := func(name string) bool {
		_, isKnown := watcher.Histories[name]
		return !isKnown
	}
	if slices.ContainsFunc(all, isNew) {
		g.resolver.Await(g.starting, firstLookupTime)
	}
	watcher.Step(time.Now(), g.cfg, g.resolver.Answers(), nil)
	g.cfg.SetAddresses(watcher.Addresses)
	g.resolved.Store(g.cfg)
	return nil
}

// watchNames makes the servers follow their host names.
func (g *gateway) watchNames() error {
	if len(g.cfg.HostNames()) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(g.starting)
	var ended sync.WaitGroup
	ended.Go(func() { g.followNames(ctx) })
	g.done.add("stop following host names", func(context.Context) error {
		cancel()
		ended.Wait()
		return nil
	})
	return nil
}

// followNames moves servers until ctx ends. It owns g.record meanwhile. It logs an error only if it differs from the last one.
func (g *gateway) followNames(ctx context.Context) {
	watcher := &g.record.Names
	for lastError := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-g.resolver.News:
		case <-time.After(names.Interval):
		}
		was := watcher.Addresses
		watcher.Step(time.Now(), g.cfg, g.resolver.Answers(), g.failingNames())
		if maps.Equal(watcher.Addresses, was) && lastError == "" {
			continue
		}
		for _, name := range g.cfg.HostNames() {
			if now := watcher.Addresses[name]; now != was[name] {
				g.log.Info("host name has another address", "name", name, "from", was[name], "to", now)
			}
		}
		text := ""
		if err := g.moveServers(); err != nil {
			text = err.Error()
		}
		if text != "" && text != lastError {
			g.log.Error("servers cannot follow their host names; will retry", "error", text)
		}
		lastError = text
	}
}

// failingNames returns the host names that have a server which fails its checks.
func (g *gateway) failingNames() map[string]bool {
	isFailing := map[string]bool{}
	for _, server := range g.proxy.Servers() {
		isFailing[server.HostName] = isFailing[server.HostName] || !server.Healthy
	}
	return isFailing
}

// moveServers passes the addresses of the host names to all parts that use them.
func (g *gateway) moveServers() error {
	addresses := g.record.Names.Addresses
	err := g.proxy.SetAddresses(addresses)
	g.resolved.Store(g.cfg.WithAddresses(addresses))
	if g.member != nil {
		g.member.SetAddresses(addresses)
	}
	g.writeRecord()
	return err
}
