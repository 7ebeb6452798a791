package host

import (
	"errors"
	"log/slog"
	"sync"

	"sttcp/configs"
	"sttcp/takeover/notify"
)

// Notifiers has an element for each shard, in the order of the configuration. The element is nil if the shard has no command.
type Notifiers []*notify.Notifier

// OpenNotifiers prepares the virtual IPs' commands. The caller must call Close.
func OpenNotifiers(cfg *configs.Config, log *slog.Logger) (all Notifiers, err error) {
	for _, shard := range cfg.Shards() {
		n, err := notify.Open(cfg.Node, &shard.VirtualIP, log)
		if err != nil {
			return nil, errors.Join(err, all.Close(false))
		}
		all = append(all, n)
	}
	return all, nil
}

// BeginActive tells all commands that this gateway is active, as it always is without a cluster.
func (all Notifiers) BeginActive() {
	for _, n := range all {
		n.Begin(notify.Active)
	}
}

// Close cancels the running commands. If isFinal is true, no daemon follows, so Close first runs all commands in parallel for
// the role "stopped".
func (all Notifiers) Close(isFinal bool) error {
	errs := make([]error, len(all))
	var closing sync.WaitGroup
	for i, n := range all {
		closing.Go(func() {
			if isFinal {
				n.Stop()
			}
			errs[i] = n.Close()
		})
	}
	closing.Wait()
	return errors.Join(errs...)
}

// Statuses returns the state of each command.
func (all Notifiers) Statuses() (out []notify.Status) {
	for _, n := range all {
		if n != nil {
			out = append(out, n.Status())
		}
	}
	return out
}
