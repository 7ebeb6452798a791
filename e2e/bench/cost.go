package main

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// cost is CPU time. The kernel processes a packet in the context of the sending process, so the work of the data plane and of
// DNAT is charged to the client and the servers.
type cost struct {
	proxy    time.Duration // the processes between client and servers: HAProxy, or the gateways with their workers
	programs time.Duration // proxy, client and servers; least affected by other load on the machine
	machine  time.Duration // all non-idle time, including kernel threads, the lab's relays and unrelated programs
}

// costOf returns the cost of a function that runs a client as a child process.
func costOf(to target, run func() error) (cost, error) {
	begin, err1 := readCost(to)
	childrenBegin := childrenTime()
	err2 := run()
	client := childrenTime() - childrenBegin
	end, err3 := readCost(to)
	used := cost{end.proxy - begin.proxy, end.programs - begin.programs + client, end.machine - begin.machine}
	return used, errors.Join(err1, err2, err3)
}

// readCost returns the cost so far, without the client.
func readCost(to target) (total cost, err error) {
	for _, h := range to.client.Lab.Hosts {
		isServer := h.Name == "s1" || h.Name == "s2"
		if !isServer && h.Name != to.host && h.Name != to.peer {
			continue
		}
		used, err := h.ProcessorTime()
		if err != nil {
			return total, err
		}
		total.programs += used
		if !isServer {
			total.proxy += used
		}
	}
	total.machine, err = machineTime()
	return total, err
}

// childrenTime returns the processor time of the child processes that have ended.
func childrenTime() time.Duration {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_CHILDREN, &usage) // the arguments are valid
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// tick is the unit of /proc/stat.
const tick = 10 * time.Millisecond

// machineTime returns the time for which all processors together have worked, see proc_stat(5).
func machineTime() (time.Duration, error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	var user, nice, system, idle, iowait, irq, softirq time.Duration
	if _, err := fmt.Sscanf(string(stat), "cpu %d %d %d %d %d %d %d", &user, &nice, &system, &idle, &iowait, &irq, &softirq); err != nil {
		return 0, fmt.Errorf("read /proc/stat: %w", err)
	}
	return (user + nice + system + irq + softirq) * tick, nil
}
