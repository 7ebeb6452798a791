package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"sttcp/cmd/sttcp/internal/names"
	"sttcp/configs"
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
	if slices.ContainsFunc(all, watcher.IsNew) {
		g.resolver.Await(g.starting, firstLookupTime)
	}
	watcher.Step(time.Now(), g.cfg, g.resolver.Answers(), nil)
	g.cfg.SetAddresses(watcher.Addresses)
	g.resolved.Store(g.cfg)
	return nil
}

// checkedLookupTime limits how long the check of a reload waits for new host names. It is enough to pass over a dead name server.
const checkedLookupTime = 7 * time.Second

// checkNewNames returns an error if all servers of a service have new host names, of which none has an address.
func checkNewNames(cfg *configs.Config, running *names.Watcher) (err error) {
	isKnown := func(server configs.Server) bool { return server.HostName() == "" || !running.IsNew(server.Host) }
	var dependent []*configs.Service
	for _, s := range cfg.Services() {
		if !slices.ContainsFunc(s.Servers, isKnown) {
			dependent = append(dependent, s)
		}
	}
	if len(dependent) == 0 {
		return nil
	}
	resolver := names.NewResolver(cfg.HostNames())
	defer resolver.Close()
	resolver.Await(context.Background(), checkedLookupTime)
	answers := resolver.Answers()
	for _, s := range dependent {
		if !slices.ContainsFunc(s.Servers, func(server configs.Server) bool { return len(answers[server.Host]) > 0 }) {
			err = errors.Join(err, fmt.Errorf("service %s would have no server, because none of its host names has an address; "+
				"check them with getent hosts %s", s.Name, s.Servers[0].Host))
		}
	}
	return err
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
