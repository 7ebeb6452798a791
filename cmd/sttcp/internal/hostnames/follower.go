package hostnames

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/wait"
)

// firstLookupTime limits how long the daemon's start waits for new host names to resolve. Slower answers are applied when
// they arrive.
const firstLookupTime = time.Second

// Follower updates the servers' addresses in a running gateway when their host names resolve to other addresses.
type Follower struct {
	cfg      *configs.Config
	log      *slog.Logger
	resolver *Resolver
	watcher  Watcher // after Start, only its goroutine uses the watcher
	resolved atomic.Pointer[configs.Config]
}

// Servers is what a Follower needs of the gateway.
type Servers struct {
	Status func() []status.Server
	// Move passes the watcher's addresses to all parts that use them. After an error, the Follower calls it again.
	Move func(Watcher) error
}

// NewFollower gives the servers in cfg their addresses. It waits for the resolver only if the former daemon has not looked up all
// names, because a name server that hangs would delay each reload. The caller must call Close.
func NewFollower(ctx context.Context, cfg *configs.Config, former Watcher, log *slog.Logger) *Follower {
	all := cfg.HostNames()
	f := &Follower{cfg: cfg, log: log, resolver: NewResolver(all), watcher: former}
	if slices.ContainsFunc(all, former.IsNew) {
		f.resolver.Await(ctx, firstLookupTime)
	}
	f.watcher.Step(time.Now(), cfg, f.resolver.Answers(), nil)
	cfg.SetAddresses(f.watcher.Addresses)
	f.resolved.Store(cfg)
	return f
}

// Close ends the lookups.
func (f *Follower) Close() { f.resolver.Close() }

// Watcher returns the result of the first lookups. Call it before Start.
func (f *Follower) Watcher() Watcher { return f.watcher }

// Resolved returns the configuration with the addresses that its host names have now.
func (f *Follower) Resolved() *configs.Config { return f.resolved.Load() }

// Start applies each change of an address by calling servers.Move, until stop is called.
func (f *Follower) Start(servers Servers) (stop func()) {
	if len(f.cfg.HostNames()) == 0 {
		return func() {}
	}
	return wait.Go(func(ctx context.Context) { f.follow(ctx, servers) })
}

// follow applies changes of addresses until ctx ends. It logs a repeated error only once.
func (f *Follower) follow(ctx context.Context, servers Servers) {
	watcher := &f.watcher
	for lastError := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-f.resolver.News:
		case <-time.After(Interval):
		}
		was := watcher.Addresses
		watcher.Step(time.Now(), f.cfg, f.resolver.Answers(), failingAddresses(servers.Status()))
		if maps.Equal(watcher.Addresses, was) && lastError == "" {
			continue
		}
		for _, key := range f.cfg.AddressKeys() {
			if now := watcher.Addresses[key]; now != was[key] {
				f.log.Info("host name has another address", "name", key, "from", was[key], "to", now)
			}
		}
		f.resolved.Store(f.cfg.WithAddresses(watcher.Addresses))
		text := ""
		if err := servers.Move(f.watcher); err != nil {
			text = err.Error()
		}
		if text != "" && text != lastError {
			f.log.Error("servers cannot follow their host names; will retry", "error", text)
		}
		lastError = text
	}
}

// failingAddresses returns the addresses at which a server with a host name fails its checks.
func failingAddresses(servers []status.Server) map[netip.Addr]bool {
	isFailing := map[netip.Addr]bool{}
	for _, server := range servers {
		if server.HostName != "" && !server.Healthy {
			address, _ := netip.ParseAddr(server.Address) // the zero value stands for no address
			isFailing[address] = true
		}
	}
	return isFailing
}

// checkedLookupTime limits how long the check before a reload waits for new host names. It allows for the timeout of one dead
// name server.
const checkedLookupTime = 7 * time.Second

// CheckNew refuses a reload that would leave a service without servers, because all its servers have new host names that do
// not resolve.
func CheckNew(cfg *configs.Config, running *Watcher) (err error) {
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
	resolver := NewResolver(cfg.HostNames())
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
