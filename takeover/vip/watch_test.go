package vip

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A longer lifetime of an address is no change of the host. Its removal and its return are.
func TestRenewalIsNoChange(t *testing.T) {
	inNamespace(t, func() error {
		conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Groups: unix.RTMGRP_IPV4_IFADDR})
		if err != nil {
			return err
		}
		defer conn.Close()
		addrs, known := []Addr{front4}, knownAddresses{}
		renew := func() error { return EnsureFor(addrs, time.Minute) }
		remove := func() error { _, err := Remove(addrs); return err }
		for i, step := range []struct {
			do        func() error
			isRenewal bool
		}{{renew, false}, {renew, true}, {renew, true}, {remove, false}, {renew, false}, {renew, true}} {
			if err := errors.Join(step.do(), conn.SetReadDeadline(time.Now().Add(20*time.Second))); err != nil {
				return err
			}
			onLoopback, err1 := conn.Receive()
			onInterface, err2 := conn.Receive()
			if err := errors.Join(err1, err2); err != nil {
				return err
			}
			if got := known.onlyRenewed(append(onLoopback, onInterface...)); got != step.isRenewal {
				return fmt.Errorf("step %d counts as a renewal: %v", i, got)
			}
		}
		return nil
	})
}
