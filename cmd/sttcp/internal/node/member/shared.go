package member

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/support/wait"
	"sttcp/takeover/vip"
)

// sharedAddresses manages the addresses of the virtual IPs with spread. A routing daemon announces them while the host has them.
type sharedAddresses struct {
	cfg      *configs.Config
	log      *slog.Logger
	shards   []*shard
	counters func() (datapath.Counters, error)

	mu      sync.Mutex // also held while the addresses are restored
	present []vip.Addr // what the host must have now
}

// start adds all shared addresses to the host. Until stop is called, it then keeps an address only while isConnected is true
// for at least one of its shards.
func (sa *sharedAddresses) start(isConnected func(*shard) bool) (stop func()) {
	if len(host.SharedAddrs(sa.cfg)) == 0 {
		return func() {}
	}
	share := func(isWanted func(*shard) bool) {
		if err := sa.share(isWanted); err != nil { // a missing interface must not end the daemon, which other virtual IPs need
			sa.log.Error("cannot change the shared addresses", "error", err)
		}
	}
	share(func(*shard) bool { return true })
	return wait.Go(func(ctx context.Context) {
		for wait.Sleep(ctx, sa.cfg.Cluster.Timing.Heartbeat) {
			share(isConnected)
		}
	})
}

// share gives the host the shared addresses of the shards that meet a condition, and removes the others.
func (sa *sharedAddresses) share(isWanted func(*shard) bool) error {
	var wanted []vip.Addr
	for _, s := range sa.shards {
		if shared := vip.SharedOf(s.cfg.Of); len(shared) > 0 && !slices.Contains(wanted, shared[0]) && isWanted(s) {
			wanted = append(wanted, shared...)
		}
	}
	sa.mu.Lock()
	defer sa.mu.Unlock()
	if slices.Equal(wanted, sa.present) {
		return nil
	}
	sa.present = wanted
	withdrawn := slices.DeleteFunc(host.SharedAddrs(sa.cfg), func(a vip.Addr) bool { return slices.Contains(wanted, a) })
	sa.log.Info("shared addresses changed", "present", wanted, "withdrawn", withdrawn)
	_, removeErr := vip.Remove(withdrawn)
	_, err := vip.Ensure(wanted) // after an error, restore tries again
	return errors.Join(removeErr, err)
}

const (
	withdrawalLimit = 2 * time.Second        // how long a clean stop passes packets on while the routers withdraw its route
	withdrawalQuiet = 200 * time.Millisecond // this long without a packet means that the route is withdrawn
)

// withdraw removes the shared addresses after the shards were handed over and waits until the routers have noticed that. A gateway that
// found no successor for a shard keeps the address for its connections.
func (sa *sharedAddresses) withdraw(ctx context.Context) error {
	if len(host.SharedAddrs(sa.cfg)) == 0 {
		return nil
	}
	if err := sa.share((*shard).HasAddress); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, withdrawalLimit)
	defer cancel()
	for passed := uint64(0); ; {
		counters, err := sa.counters()
		if err != nil || counters.Passed == passed || !wait.Sleep(ctx, withdrawalQuiet) {
			return err
		}
		passed = counters.Passed
	}
}
