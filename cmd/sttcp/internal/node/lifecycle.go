package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// exitMode determines what happens to the gateway when its daemon exits.
type exitMode int

const (
	shutDown exitMode = iota // the connections end or move, and the host is cleaned up
	detach                   // the daemon exits, and leaves the connections to the next daemon
	replace                  // the same, but this process executes the next daemon
)

// lifecycle decides when and how the daemon exits. Signals and the admin interface drive it.
type lifecycle struct {
	log   *slog.Logger
	drain time.Duration

	running     context.Context // canceled when the node must stop, even during startup
	endRunning  context.CancelFunc
	draining    context.Context // canceled when the node must close all connections immediately
	endDraining context.CancelFunc

	checkReload atomic.Pointer[func() error] // nil until the node has started
	stopOnce    sync.Once
	ending      exitMode // valid after stop
}

func newLifecycle(ctx context.Context, drain time.Duration, log *slog.Logger) *lifecycle {
	l := &lifecycle{log: log, drain: drain}
	l.running, l.endRunning = context.WithCancel(ctx)
	l.draining, l.endDraining = context.WithCancel(context.Background())
	return l
}

// serve reports that the node has started, and returns when it must stop. Until then, checkReload accepts or rejects each reload.
func (l *lifecycle) serve(checkReload func() error) {
	l.checkReload.Store(&checkReload)
	l.log.Info("ready", "pid", os.Getpid())
	l.notify(daemon.SdNotifyReady)
	<-l.running.Done()
	l.stop(shutDown) // does nothing after a signal or a reload
	l.notify(l.stopState())
}

// HasStarted reports whether the start has succeeded.
func (l *lifecycle) HasStarted() bool { return l.checkReload.Load() != nil }

func (l *lifecycle) isStopping() bool { return l.running.Err() != nil }

// keepsGateway reports whether the clean-up must leave the gateway running for the next daemon.
func (l *lifecycle) keepsGateway() bool { return l.ending != shutDown }

// Reload checks that a new daemon could start, and then makes it replace this daemon. After an error, nothing has changed. A
// reload always starts a new daemon, so that it has the same result as a restart.
func (l *lifecycle) Reload() error {
	if !l.HasStarted() {
		return errors.New("the node is still starting")
	}
	check := *l.checkReload.Load()
	if err := check(); err != nil {
		return fmt.Errorf("nothing has changed: %w", err)
	}
	l.log.Info("reloading: the next daemon is replacing this one")
	l.stop(replace)
	return nil
}

// stop makes the node stop. Only the first call has an effect.
func (l *lifecycle) stop(e exitMode) {
	l.stopOnce.Do(func() {
		l.ending = e
		l.endRunning()
	})
}

// abort ends a failed start immediately, overriding the exit mode that a signal requested. The caller must have stopped handling signals.
func (l *lifecycle) abort(e exitMode) {
	l.ending = e
	l.endRunning()
	l.endDraining()
}

// handleSignal reloads the configuration after SIGHUP. Other signals stop the node; SIGUSR2 leaves the connections to the next daemon.
// After a second signal to stop, the node closes all connections immediately.
func (l *lifecycle) handleSignal(s os.Signal) {
	switch {
	case s == syscall.SIGHUP && !l.isStopping():
		if err := l.Reload(); err != nil {
			l.log.Error("reload refused", "error", err)
		}
	case s == syscall.SIGHUP:
	case l.isStopping():
		l.log.Warn("second signal: closing all connections", "signal", s)
		l.endDraining()
	default:
		l.log.Info("stopping", "signal", s, "drain", l.drain, "leave_connections", s == syscall.SIGUSR2)
		if s == syscall.SIGUSR2 {
			l.stop(detach)
		} else {
			l.stop(shutDown)
		}
	}
}

// forEachSignal calls f for each signal until end is called. end handles the signals that are still queued.
func forEachSignal(sig <-chan os.Signal, f func(os.Signal)) (end func()) {
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case s := <-sig:
				f(s)
			case <-quit:
				return
			}
		}
	}()
	return func() {
		close(quit)
		<-done
		for len(sig) > 0 {
			f(<-sig)
		}
	}
}

// stopState returns the state to send to systemd when this daemon begins to stop.
func (l *lifecycle) stopState() string {
	if l.ending == replace {
		return daemon.SdNotifyReloading + "\n" + daemon.SdNotifyMonotonicUsec()
	}
	return daemon.SdNotifyStopping
}

// notify sends a state to systemd if systemd started this daemon.
func (l *lifecycle) notify(state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		l.log.Warn("cannot notify systemd", "state", state, "error", err)
	}
}
