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

// AddressUpdater updates the servers' addresses in a running gateway when their host names resolve to other addresses.
type AddressUpdater struct {
	cfg             *configs.Config
	log             *slog.Logger
	resolver        *Resolver
	addressSelector AddressSelector // after Start, only its goroutine uses this
	resolved        atomic.Pointer[configs.Config]
}

// Servers is what an AddressUpdater needs of the gateway.
type Servers struct {
	Status func() []status.Server
	// Move passes the selector's addresses to all parts that use them. After an error, the AddressUpdater calls it again.
	Move func(AddressSelector) error
}

// NewAddressUpdater gives the servers in cfg their addresses. It waits for the resolver only if the previous daemon has not looked up all
// names, because a name server that hangs would delay each reload. The caller must call Close.
func NewAddressUpdater(ctx context.Context, cfg *configs.Config, prev AddressSelector, log *slog.Logger) *AddressUpdater {
	all := cfg.HostNames()
	f := &AddressUpdater{cfg: cfg, log: log, resolver: NewResolver(all), addressSelector: prev}
	if slices.ContainsFunc(all, prev.IsNew) {
		f.resolver.Await(ctx, firstLookupTime)
	}
	f.addressSelector.Step(time.Now(), cfg, f.resolver.Answers(), nil)
	cfg.SetAddresses(f.addressSelector.Addresses)
	f.resolved.Store(cfg)
	return f
}

// Close stops the lookups.
func (u *AddressUpdater) Close() { u.resolver.Close() }

// Watcher returns the result of the first lookups. Call it before Start.
func (u *AddressUpdater) Watcher() AddressSelector { return u.addressSelector }

// Resolved returns the configuration with the current addresses of its host names.
func (u *AddressUpdater) Resolved() *configs.Config { return u.resolved.Load() }

// Start applies each change of an address by calling servers.Move, until stop is called.
func (u *AddressUpdater) Start(servers Servers) (stop func()) {
	if len(u.cfg.HostNames()) == 0 {
		return func() {}
	}
	return wait.Go(func(ctx context.Context) { u.follow(ctx, servers) })
}

// follow applies changes of addresses until ctx ends. It logs a repeated error only once.
func (u *AddressUpdater) follow(ctx context.Context, servers Servers) {
	addressSelector := &u.addressSelector
	for lastError := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-u.resolver.News:
		case <-time.After(Interval):
		}
		was := addressSelector.Addresses
		addressSelector.Step(time.Now(), u.cfg, u.resolver.Answers(), failingAddresses(servers.Status()))
		if maps.Equal(addressSelector.Addresses, was) && lastError == "" {
			continue
		}
		for _, key := range u.cfg.AddressKeys() {
			if now := addressSelector.Addresses[key]; now != was[key] {
				u.log.Info("host name has another address", "name", key, "from", was[key], "to", now)
			}
		}
		u.resolved.Store(u.cfg.WithAddresses(addressSelector.Addresses))
		text := ""
		if err := servers.Move(u.addressSelector); err != nil {
			text = err.Error()
		}
		if text != "" && text != lastError {
			u.log.Error("cannot update server addresses from their host names; will retry", "error", text)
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
func CheckNew(cfg *configs.Config, running *AddressSelector) (err error) {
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
			err = errors.Join(err, fmt.Errorf("service %s would have no server, because none of its host names resolves; "+
				"check them with getent hosts %s", s.Name, s.Servers[0].Host))
		}
	}
	return err
}
