package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
	"sttcp/proxy/support/collector"
	"sttcp/takeover/listen"
)

// Run runs the node until SIGTERM, SIGINT or the end of ctx. Its connections then have cfg.Drain to finish; a second signal closes them
// immediately. For SIGHUP and SIGUSR2 see handleSignal.
func Run(ctx context.Context, cfg *configs.Config, o Options) error {
	collector.Tune(memoryLimit)
	if err := forbidCoreDumps(); err != nil {
		return err
	}
	sig := make(chan os.Signal, 16)
	signal.Notify(sig, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGUSR2)
	defer signal.Stop(sig)
	// By default, Go terminates a process that writes to a closed standard error. Losing the log must not end connections.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	if cfg.Node.Role != configs.RoleWitness {
		unlock, err := lockHost()
		if errors.Is(err, errHostLocked) {
			return fmt.Errorf("%w, add the virtual IPs to its configuration", err)
		} else if err != nil {
			return err
		}
		defer unlock()
	}
	return run(ctx, cfg, o, production, sig)
}

// HasPredecessor reports whether a daemon left its gateway running after a reload, a restart or a crash.
func HasPredecessor(node configs.Node) bool {
	_, exists, _ := runstate.Read(node) // the start logs the error
	return exists
}

// run is Run with a replaceable system and signals.
func run(ctx context.Context, cfg *configs.Config, o Options, sys kernelFuncs, sig <-chan os.Signal) error {
	life := newLifecycle(ctx, cfg.Drain, o.Log)
	defer life.endDraining()
	endSignals := forEachSignal(sig, life.handleSignal)
	n := newNode(cfg, o, life)
	facts, err := startNode(n, sys)
	if err != nil {
		endSignals()
		return undoStart(n, err)
	}
	if o.Fallback != nil {
		o.Fallback.Release()
	}
	listen.Release()
	removePrevFiles(cfg, o.Log) // only now, because a failed start rolls back to the previous configuration

	life.serve(func() error { return o.Next.Check(reload.FixedSettings(cfg), facts()) })
	if life.ending == replace {
		listen.Keep()
	}

	drain, cancel := context.WithTimeout(life.draining, cfg.Drain)
	defer cancel()
	err = n.done.undo(drain)
	endSignals()
	if life.ending != replace || life.draining.Err() != nil {
		return err
	}
	if err != nil { // the next daemon cannot return this error
		o.Log.Warn("clean-up before the reload was incomplete", "error", err)
	}
	return o.Next.Exec()
}

// startNode starts the parts that the node's role needs. facts returns their live state for the check before a reload.
func startNode(n *node, sys kernelFuncs) (facts func() reload.LiveState, err error) {
	n.logStart()
	if err := n.lockDirectories(); err != nil {
		return nil, err
	}
	if err := sys.check(n.cfg); err != nil {
		return nil, err
	}
	n.keepEvents()
	if n.cfg.Node.Role == configs.RoleWitness {
		return func() reload.LiveState { return reload.LiveState{} }, n.startWitness()
	}
	g := &gateway{node: n, kernelFuncs: sys}
	return g.facts, g.start()
}

// undoStart cleans up after a start that failed or was interrupted. After a failed reload, it rolls back to the previous program.
// What a predecessor has left keeps serving, as after a crash, unless a signal has asked for a shutdown.
func undoStart(n *node, cause error) error {
	wasStopped := n.life.isStopping()
	if n.Fallback != nil && !wasStopped {
		n.life.abort(replace)
		return n.Fallback.Exec(errors.Join(cause, n.done.undo(n.life.draining)))
	}
	if wasStopped && errors.Is(cause, context.Canceled) {
		n.Log.Info("stopped during startup")
		cause = nil
	}
	ending := shutDown
	if isShutdown := wasStopped && !n.life.keepsGateway(); n.isSuccessor && !isShutdown {
		n.Log.Warn("the data plane continues without a daemon", "remedy", "start the daemon again, or run sttcp cleanup")
		ending = detach
	}
	n.life.abort(ending)
	return errors.Join(cause, n.done.undo(n.life.draining))
}
