package hostnames

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/wait"
	"sttcp/takeover/dns"
)

// Interval is the time between two lookups of a name.
const Interval = time.Second

// Resolver looks up host names periodically, each name in its own goroutine. It sets no timeout beyond those of
// resolv.conf(5), because the system's resolver needs seconds to skip a dead name server.
type Resolver struct {
	// News signals that the answer for a name has changed.
	News chan struct{}

	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	answers DNSAnswers
	asked   map[string]bool // the names whose first lookup has finished
	total   int             // number of names
}

// NewResolver starts resolving names. The caller must call Close.
func NewResolver(names []string) *Resolver {
	ctx, cancel := context.WithCancel(context.Background())
	r := &Resolver{News: make(chan struct{}, 1), cancel: cancel, answers: DNSAnswers{}, asked: map[string]bool{}, total: len(names)}
	for _, name := range names {
		r.running.Go(func() {
			host := &dns.Host{Name: name}
			r.ask(ctx, host)
			for wait.Sleep(ctx, Interval) {
				r.ask(ctx, host)
			}
		})
	}
	return r
}

func (r *Resolver) ask(ctx context.Context, host *dns.Host) {
	found, err := host.LookUp(ctx) // a failure shows up in the server's status
	name := host.Name

	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked[name] = true
	if !slices.Equal(found, r.answers[name]) {
		select {
		case r.News <- struct{}{}:
		default:
		}
	}
	r.answers[name] = found
	if err != nil {
		delete(r.answers, name)
	}
}

// Answers returns the result of the last lookup of each name.
func (r *Resolver) Answers() DNSAnswers {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.answers)
}

// Await waits until the first lookup of each name has finished, but no longer than limit.
func (r *Resolver) Await(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = wait.Poll(ctx, func() bool { // on timeout, the remaining names have no address yet
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.asked) == r.total
	})
}

// Close stops the lookups.
func (r *Resolver) Close() {
	r.cancel()
	r.running.Wait()
}

// resolveTime allows for the timeouts of two dead name servers, with the defaults of resolv.conf.
const resolveTime = 12 * time.Second

// Resolve looks up the names of a configuration once and sets the addresses of its servers.
func Resolve(ctx context.Context, cfg *configs.Config) {
	r := NewResolver(cfg.HostNames())
	defer r.Close()
	r.Await(ctx, resolveTime)
	cfg.SetAddresses(Choose(cfg, nil, r.Answers()))
}
