// Package guard resolves address conflicts on a gateway whose daemon is not running.
//
// Such a gateway keeps its virtual IPs, because its data plane still forwards. If its host is then cut off, another gateway takes over, and
// when the network returns, two hosts have the same address. The guard runs in a child process that survives the daemon. While no daemon
// runs, it probes for the addresses with ARP and neighbour discovery, and removes them if another host answers.
//
// As a result, the host without a daemon gives the address up even if it was the last to take over, and connections that only this host
// knows about are reset. If neither host has a daemon, either host may keep the address, or rarely neither.
//
// The guard also removes an address whose lifetime is about to end. No standby takes over while the host has the address, and the kernel
// would remove it up to two seconds late.
//
// The daemon lists the virtual IPs in the file "guard" of node.run_dir and locks that file while it runs.
package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/announce"
	"sttcp/takeover/vip"
)

const (
	fileName = "guard"
	pause    = 500 * time.Millisecond // between two rounds of probes
)

// VirtualIP is what the guard knows about a virtual IP.
type VirtualIP struct {
	Addrs []vip.Addr `json:"addresses"` // the guard removes all of them together
	// Timeout is how long a conflict must last before the guard removes the address. The other host may itself have just
	// returned from an outage, and be about to give the address up.
	Timeout time.Duration `json:"patience"`
	// Grace is how long after the daemon's end the guard removes an address with a short lifetime. 0: never.
	Grace time.Duration `json:"grace"`
}

// Suspend stops the guard until the caller closes the result or dies. Afterwards the guard watches vips, which may be
// empty. Call it before you look for addresses of the previous daemon.
func Suspend(runDir string, vips []VirtualIP) (io.Closer, error) {
	file, err := os.OpenFile(filepath.Join(runDir, fileName), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("list virtual IPs for the guard: %w", err)
	}
	err = unix.Flock(int(file.Fd()), unix.LOCK_EX) // the guard holds its lock only for a moment
	if err == nil {
		err = json.NewEncoder(file).Encode(vips) // in place, because the disk may be full; the guard ignores what follows
	}
	if err != nil {
		return nil, fmt.Errorf("list virtual IPs for the guard in %s: %w", file.Name(), errors.Join(err, file.Close()))
	}
	return file, nil
}

// Run is the guard. It never returns. It has no log and retries whatever failed in the next round.
func Run(runDir string) {
	path := filepath.Join(runDir, fileName)
	watches := map[netip.Addr]*addressHistory{} // the key is the first address of the virtual IP
	for {
		vips, err := readList(path)
		if errors.Is(err, unix.EWOULDBLOCK) {
			clear(watches)
			awaitEndOfDaemon(path)
			continue
		}
		var round sync.WaitGroup
		for _, v := range vips {
			if len(v.Addrs) == 0 {
				continue
			}
			key := v.Addrs[0].Address
			if watches[key] == nil {
				watches[key] = &addressHistory{}
				time.AfterFunc(v.Grace, func() { v.removeIfExpiring(path) })
			}
			w := watches[key]
			round.Go(func() { w.check(path, v) })
		}
		round.Wait()
		time.Sleep(pause)
	}
}

// removeIfExpiring removes the address if less than another Grace is left of its lifetime. An address without a lifetime stays, and so
// does one whose lifetime the daemon has extended for a planned restart.
func (v VirtualIP) removeIfExpiring(path string) {
	if left, err := vip.Lifetime(v.Addrs); err == nil && left < v.Grace {
		v.remove(path)
	}
}

// remove removes the address from this host, unless a daemon runs.
func (v VirtualIP) remove(path string) {
	_ = unlessSuspended(path, func(io.Reader) error {
		_, err := vip.Remove(v.Addrs)
		return err
	})
}

// readList returns what the last daemon passed to Suspend. That daemon may be a newer build than the guard. The error is EWOULDBLOCK if a
// daemon is running.
func readList(path string) (vips []VirtualIP, err error) {
	err = unlessSuspended(path, func(file io.Reader) error { return json.NewDecoder(file).Decode(&vips) })
	return vips, err
}

// awaitEndOfDaemon returns as soon as no daemon locks the file.
func awaitEndOfDaemon(path string) {
	if file, err := os.Open(path); err == nil {
		_ = unix.Flock(int(file.Fd()), unix.LOCK_SH) // the caller tries the lock again
		_ = file.Close()
	}
}

// unlessSuspended calls do with the open file, blocking any starting daemon until do returns. It returns EWOULDBLOCK if a daemon is
// running.
func unlessSuspended(path string, do func(file io.Reader) error) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		return err
	}
	return do(file)
}

// addressHistory is what the guard has seen of one virtual IP since the daemon died.
type addressHistory struct {
	wasAlone      bool      // at least one check found no other host
	conflictSince time.Time // when another host began answering; zero if none is
}

// check asks once whether another host has the virtual IP, and removes it from this host if it must yield.
func (h *addressHistory) check(path string, v VirtualIP) {
	own, _ := vip.Own() // the next check tries again
	if !slices.ContainsFunc(v.Addrs, func(a vip.Addr) bool { return slices.Contains(own, a.IP()) }) {
		return
	}
	var conflict announce.Conflict
	hasConflict := errors.As(announce.FindConflict(context.Background(), v.Addrs), &conflict)
	if h.mustYield(time.Now(), hasConflict, hasConflict && conflict.MayBeRouter(), v.Timeout) {
		v.remove(path)
	}
}

// mustYield records the result of one conflict check and reports whether this host must remove the address. A router that has answered
// every check is using proxy ARP, and is ignored. Any other host is treated as a conflict even if it has answered from the start, because
// it may have taken over before the first check.
func (h *addressHistory) mustYield(now time.Time, hasConflict, isRouter bool, timeout time.Duration) bool {
	if !hasConflict {
		h.wasAlone = true
		h.conflictSince = time.Time{}
		return false
	}
	if h.conflictSince.IsZero() {
		h.conflictSince = now
	}
	mayBeSuccessor := h.wasAlone || !isRouter
	return mayBeSuccessor && now.Sub(h.conflictSince) >= timeout
}
