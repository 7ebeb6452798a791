package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
)

// This file measures what a proxy costs a machine of its own. The proxies and all their packet work get one processor. The client, the
// servers and the switch get another processor, which is the bottleneck, so the figures are times and not rates.

const othersProcessor, proxyProcessor = 0, 1

// aftermath is the time in which a proxy ends and logs the connections of a load.
const aftermath = 100 * time.Millisecond

// costDetails names the further row of a cost. Work that escapes from the proxy's processor would show there.
var costDetails = []string{"the other processor"}

// ownCost returns a measurement of both processors' busy time for each unit of a load, in microseconds.
func ownCost(run load) measurement {
	return func(ctx context.Context, to target) ([]float64, error) {
		ctx, cancel := context.WithTimeout(ctx, loadLimit)
		defer cancel()
		began := time.Now()
		before, beforeErr := idleTimes()
		units, loadErr := run(ctx, to)
		time.Sleep(aftermath)
		after, afterErr := idleTimes()
		took := time.Since(began)
		if err := errors.Join(beforeErr, loadErr, afterErr, checkPinned(to.client.Lab.Host(to.host))); err != nil {
			return nil, err
		}
		each := func(processor int) float64 {
			return microseconds(took-(after[processor]-before[processor])) / units
		}
		return []float64{each(proxyProcessor), each(othersProcessor)}, nil
	}
}

var processorLine = regexp.MustCompile(`(?m)^cpu\d+ \d+ \d+ \d+ (\d+) (\d+)`)

// idleTimes returns for how long each processor has been idle. The kernel measures that time, but only samples the busy times, which
// would miss short interrupts.
func idleTimes() (idle []time.Duration, err error) {
	stat, err := os.ReadFile("/proc/stat")
	for _, line := range processorLine.FindAllStringSubmatch(string(stat), -1) {
		waiting, _ := strconv.Atoi(line[1]) // both are digits
		waitingForDisk, _ := strconv.Atoi(line[2])
		idle = append(idle, time.Duration(waiting+waitingForDisk)*tick)
	}
	if len(idle) <= proxyProcessor {
		return nil, errors.Join(err, errors.New("the table of costs needs two processors"))
	}
	return idle, nil
}

// onProxyProcessor calls f on the proxies' processor. The proxies start there, so that they size their threads for it.
func onProxyProcessor(f func() error) error {
	var all unix.CPUSet
	if err := errors.Join(unix.SchedGetaffinity(0, &all), setAffinity(os.Getpid(), only(proxyProcessor))); err != nil {
		return fmt.Errorf("choose the proxies' processor: %w", err)
	}
	err := f()
	return errors.Join(err, setAffinity(os.Getpid(), all))
}

// separateProcessors moves everything but the proxies of some ways away from their processor.
func separateProcessors(l *lab.Lab, proxies []way) error {
	errs := []error{setAffinity(os.Getpid(), only(othersProcessor))}
	for _, h := range l.Hosts {
		if slices.ContainsFunc(proxies, func(w way) bool { return w.host == h.Name }) {
			errs = append(errs, h.PinArrivals(proxyProcessor), h.PinFrames(othersProcessor))
			continue
		}
		pids, err := h.Processes()
		errs = append(errs, err)
		for _, pid := range pids {
			errs = append(errs, setAffinity(pid, only(othersProcessor)))
		}
	}
	return errors.Join(errs...)
}

func only(processor int) (set unix.CPUSet) {
	set.Set(processor)
	return set
}

func threadsOf(pid int) (threads []int) {
	entries, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)) // the process may have ended
	for _, entry := range entries {
		if thread, err := strconv.Atoi(entry.Name()); err == nil {
			threads = append(threads, thread)
		}
	}
	return threads
}

// setAffinity restricts all threads of a process, and so also their later threads and children.
func setAffinity(pid int, processors unix.CPUSet) (err error) {
	for isSettled := false; !isSettled && err == nil; { // a thread may start another one before its own turn
		isSettled = true
		for _, thread := range threadsOf(pid) {
			var allowed unix.CPUSet
			if unix.SchedGetaffinity(thread, &allowed) != nil || allowed == processors {
				continue
			}
			isSettled = false
			if failure := unix.SchedSetaffinity(thread, &processors); !errors.Is(failure, unix.ESRCH) {
				err = errors.Join(err, failure)
			}
		}
	}
	return err
}

// checkPinned returns an error if a thread of a proxy may use another processor than its own.
func checkPinned(proxy *lab.Host) error {
	pids, err := proxy.Processes()
	for _, pid := range pids {
		for _, thread := range threadsOf(pid) {
			var allowed unix.CPUSet
			if unix.SchedGetaffinity(thread, &allowed) == nil && allowed != only(proxyProcessor) {
				return fmt.Errorf("thread %d of %s has left the proxy's processor", thread, proxy.Name)
			}
		}
	}
	return err
}
