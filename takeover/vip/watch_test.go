package vip

import (
	"errors"
	"fmt"
	"strings"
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

// Of all routes, only local ones are changes, because they give the host an address.
func TestOnlyLocalRoutesAreChanges(t *testing.T) {
	inNamespace(t, func() error {
		conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Groups: unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV4_RULE})
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := errors.Join(conn.SetBPF(onlyLocalRoutes), conn.SetReadDeadline(time.Now().Add(20*time.Second))); err != nil {
			return err
		}
		for _, command := range []string{
			"route add 192.0.2.1 dev eth0", "route del 192.0.2.1 dev eth0", "route add local 192.0.2.7 dev eth0",
			"route del local 192.0.2.7 dev eth0", "rule add priority 7 table 7",
		} {
			if _, err := ip(strings.Fields(command)...); err != nil {
				return err
			}
		}
		for _, want := range []netlink.HeaderType{unix.RTM_NEWROUTE, unix.RTM_DELROUTE, unix.RTM_NEWRULE} {
			got, err := conn.Receive()
			if err != nil {
				return err
			}
			if got[0].Header.Type != want {
				return fmt.Errorf("a notification has type %d, want %d", got[0].Header.Type, want)
			}
		}
		return nil
	})
}
