package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/support/wait"
	"sttcp/takeover/vip"
)

// The gateway needs objects on the host: programs on interfaces, routing rules and virtual IPs. Other
// software can remove them, for example when it recreates an interface. This file restores them.

// DesiredAddresses decides which addresses the host must have.
type DesiredAddresses interface {
	// WithWanted calls restore with the addresses that the host must have. The DesiredAddresses must not remove an address during the
	// call, because restore would add it again.
	WithWanted(restore func([]vip.Addr))
}

// StartRestoring restores the data plane and the owner's addresses until stop is called.
func (a *Addresses) StartRestoring(plane DataPlane, owner DesiredAddresses) (stop func()) {
	return wait.Go(func(ctx context.Context) { a.restoreLoop(ctx, plane, owner) })
}

// retryAfter is the delay before a failed restore is retried.
const retryAfter = time.Second

// Another program may remove the objects again and again. After firstWarnings warnings, the log then gets one in each warnEvery.
const (
	firstWarnings = 10
	warnEvery     = 10 * time.Second
)

// After each round, the loop rests restFactor times as long as the round has kept a processor busy. A round reads all interfaces, so on a
// host where some of thousands change all the time, the loop would otherwise take a whole processor.
const restFactor = 30

// restoreLoop restores the gateway's objects when the host's network changes, and also periodically. It logs an error only if it differs
// from the last one.
func (a *Addresses) restoreLoop(ctx context.Context, plane DataPlane, owner DesiredAddresses) {
	sweep := time.NewTicker(a.addressFuncs.Sweep)
	defer sweep.Stop()
	warnings := rate.NewLimiter(rate.Every(warnEvery), firstWarnings)
	for last := ""; ctx.Err() == nil; {
		var retry <-chan time.Time
		if last != "" {
			retry = time.After(retryAfter)
		}
		remover := ""
		select {
		case <-ctx.Done():
			return
		case <-retry:
		case <-sweep.C:
		case remover = <-a.changed:
		}
		var restored []string
		var isUnfinished bool
		var err error
		busy := processorTimeOf(func() { restored, isUnfinished, err = a.restore(plane, owner) })
		if len(restored) > 0 && warnings.Allow() {
			a.log.Warn("restored objects that the gateway needs on this host",
				"missing", restored, "removed_by", remover, "to_stop_the_gateway", fmt.Sprint("kill ", os.Getpid()))
		}
		now := ""
		if err != nil {
			now = err.Error()
		}
		if now != "" && now != last {
			a.log.Error("cannot restore objects that the gateway needs on this host; will retry", "error", now)
		}
		last = now
		if isUnfinished {
			a.signalChange("")
		} else {
			wait.Sleep(ctx, min(restFactor*busy, a.addressFuncs.Sweep))
		}
	}
}

// processorTimeOf calls do, and returns how long it has kept a processor busy.
func processorTimeOf(do func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, after unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before) // every kernel has this clock
	do()
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after)
	return time.Duration(after.Nano() - before.Nano())
}

// restore attaches the data plane where it is missing, and only then serves new addresses and adds missing virtual IPs, so that no
// packet bypasses the data plane. isUnfinished is true if more interfaces are waiting for the data plane.
func (a *Addresses) restore(plane DataPlane, owner DesiredAddresses) (restored []string, isUnfinished bool, err error) {
	// The addresses are read first, because one that arrived after PrepareHost would be served without routes to the servers.
	present, followErr := a.readHost()
	restored, planeErr := plane.PrepareHost()
	if isUnfinished = errors.Is(planeErr, datapath.ErrMoreInterfaces); isUnfinished {
		planeErr = nil
	}
	if followErr == nil {
		followErr = a.followHost(plane, present)
	}
	var added []vip.Addr
	owner.WithWanted(func(wanted []vip.Addr) {
		added, err = a.addressFuncs.Ensure(wanted)
		if len(added) > 0 {
			a.Announcer.Repeat(added)
		}
	})
	for _, addr := range added {
		restored = append(restored, "virtual IP "+addr.String())
	}
	return restored, isUnfinished, errors.Join(planeErr, followErr, err)
}
