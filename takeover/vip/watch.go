package vip

import (
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"sync"
	"unsafe"

	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// Watcher calls a function whenever interfaces, addresses, local routes, routing rules, IPsec policies or tc programs of a network namespace
// change. The function must read the current state itself, so that a lost notification does no harm. Extending an address's lifetime is not
// reported as a change.
type Watcher struct {
	conn     *netlink.Conn
	policies *netlink.Conn // nil if the kernel has no IPsec or the daemon does not have CAP_NET_ADMIN
	reader   sync.WaitGroup
}

// groups are the kernel's notification groups (linux/rtnetlink.h). golang.org/x/sys has no masks
// for the last two.
const groups = unix.RTMGRP_LINK | unix.RTMGRP_TC | unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR |
	unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE | 1<<(unix.RTNLGRP_IPV4_RULE-1) | 1<<(unix.RTNLGRP_IPV6_RULE-1)

// onlyLocalRoutes is a socket filter that drops the notifications about other routes, of which a BGP speaker causes millions.
var onlyLocalRoutes, _ = bpf.Assemble([]bpf.Instruction{
	bpf.LoadAbsolute{Off: uint32(unsafe.Offsetof(unix.NlMsghdr{}.Type)), Size: 1}, // the low byte: the gateway runs only on little-endian hosts
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.RTM_NEWROUTE, SkipTrue: 1},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.RTM_DELROUTE, SkipFalse: 2},
	bpf.LoadAbsolute{Off: uint32(unix.SizeofNlMsghdr + unsafe.Offsetof(unix.RtMsg{}.Type)), Size: 1},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.RTN_LOCAL, SkipFalse: 1},
	bpf.RetConstant{Val: math.MaxUint32},
	bpf.RetConstant{Val: 0},
})

// Watch starts a Watcher for the network namespace of the calling thread. If a program has removed an address, a routing rule or a tc
// program, changed receives the name of that program; otherwise it receives "". Calls may be concurrent.
func Watch(changed func(remover string)) (*Watcher, error) {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Groups: groups})
	if err != nil {
		return nil, fmt.Errorf("watch interfaces: %w", err)
	}
	if err := conn.SetBPF(onlyLocalRoutes); err != nil {
		return nil, fmt.Errorf("watch interfaces: %w", errors.Join(err, conn.Close()))
	}
	w := &Watcher{conn: conn}
	w.reader.Go(func() {
		known := knownAddresses{}
		for {
			messages, err := conn.Receive()
			if err != nil && !errors.Is(err, unix.ENOBUFS) { // the socket was closed
				return
			}
			if err != nil {
				clear(known) // notifications were lost
			}
			if !known.onlyRenewed(messages) {
				changed(remover(messages))
			}
		}
	})
	if w.policies, err = netlink.Dial(unix.NETLINK_XFRM, &netlink.Config{Groups: policyGroup}); err == nil {
		w.reader.Go(func() { w.watchPolicies(changed) })
	}
	return w, nil
}

// policyGroup is XFRMGRP_POLICY in linux/xfrm.h.
const policyGroup = 8

func (w *Watcher) watchPolicies(changed func(remover string)) {
	for {
		if _, err := w.policies.Receive(); err != nil && !errors.Is(err, unix.ENOBUFS) { // the socket was closed
			return
		}
		changed("")
	}
}

// knownAddresses contains the addresses about which the kernel has sent a notification since it last removed one. The key is the
// notification without the address's lifetime.
type knownAddresses map[string]bool

// onlyRenewed records notifications and reports whether they only extend the lifetimes of known addresses. A gateway
// with a lease does that several times a second.
func (known knownAddresses) onlyRenewed(messages []netlink.Message) bool {
	renewed := len(messages) > 0
	for _, m := range messages {
		key, isAddress := withoutLifetime(m)
		renewed = renewed && isAddress && known[key]
		if isAddress {
			known[key] = true
		} else {
			clear(known)
		}
	}
	return renewed
}

// withoutLifetime returns the content of a notification about a new or changed address, except for IFA_CACHEINFO.
func withoutLifetime(m netlink.Message) (content string, isAddress bool) {
	if m.Header.Type != unix.RTM_NEWADDR || len(m.Data) < unix.SizeofIfAddrmsg {
		return "", false
	}
	attributes, err := netlink.UnmarshalAttributes(m.Data[unix.SizeofIfAddrmsg:])
	if err != nil {
		return "", false
	}
	content = string(m.Data[:unix.SizeofIfAddrmsg])
	for _, a := range attributes {
		if a.Type != unix.IFA_CACHEINFO {
			content += string(a.Data)
		}
	}
	return content, true
}

// remover returns the name of the program that requested a removal. The kernel's message contains the port ID of that program's netlink
// socket, which is usually its PID.
func remover(messages []netlink.Message) string {
	for _, m := range messages {
		switch m.Header.Type {
		case unix.RTM_DELADDR, unix.RTM_DELRULE, unix.RTM_DELTFILTER, unix.RTM_DELQDISC:
			name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", m.Header.PID))
			return strings.TrimSpace(string(name))
		}
	}
	return ""
}

// Close stops the watcher. Afterwards the function is no longer called.
func (w *Watcher) Close() error {
	err := w.conn.Close()
	if w.policies != nil {
		err = errors.Join(err, w.policies.Close())
	}
	w.reader.Wait()
	return err
}
