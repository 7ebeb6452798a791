package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/proxy/support/wait"
)

// This file measures how long clients wait when a machine dies. Each trial of a failure builds a new lab for each setup. The labs run
// side by side, but none is built or removed while another one measures, because that work would delay their timers.

const (
	// pauseLimit is how long a trial observes its clients after the failure.
	pauseLimit = 8 * time.Second
	// The failure comes at a random moment within longestInterval, which is that of the slowest health check. Before that, the
	// clients work for warmUp.
	warmUp, longestInterval = 500 * time.Millisecond, 2 * time.Second
)

// failure says which machines die. It is always the active proxy, or a server from which a client of each service gets its responses.
type failure struct{ ofServer, ofProxy bool }

// pauseRow is a row of the table of pauses.
type pauseRow struct {
	name         string
	failure      failure
	isNewClients bool // it has the clients that connect after the failure, and not the open connections
}

var pauseRows = []pauseRow{
	{"pause: a server dies", failure{ofServer: true}, false},
	{"pause: a server dies, new client", failure{ofServer: true}, true},
	{"pause: the gateway dies", failure{ofProxy: true}, false},
	{"pause: both die", failure{ofServer: true, ofProxy: true}, false},
}

// hasNewClients reports whether clients connect after the failure. That does not depend on the selected rows, because such clients
// may help a proxy to notice the failure.
func (f failure) hasNewClients() bool { return !f.ofProxy }

// pauseCell names the pauses of a column's clients in a row.
type pauseCell struct {
	column       string
	failure      failure
	isNewClients bool
}

// pauseTable has the longest pause of each trial.
type pauseTable map[pauseCell][]pause

// comparePauses prints the table of pauses. After an error, it prints the trials so far.
func comparePauses(ctx context.Context, trials int, setups []setup, rows []pauseRow) error {
	var failures []failure
	for _, row := range rows {
		failures = append(failures, row.failure)
	}
	failures = slices.Compact(failures)
	table := pauseTable{}
	defer table.show(setups, rows)
	for i := range trials {
		fmt.Fprintf(os.Stderr, "pauses: trial %d of %d\n", i+1, trials)
		for _, f := range failures {
			if err := table.addTrial(ctx, setups, f); err != nil {
				return fmt.Errorf("measure the pauses at the death of %v: %w", f, err)
			}
		}
	}
	return nil
}

func (f failure) String() string {
	switch {
	case !f.ofProxy:
		return "a server"
	case !f.ofServer:
		return "the gateway"
	}
	return "a server and the gateway"
}

// addTrial causes a failure once in each setup. On a busy machine, a false alarm may move a virtual IP or make a server stale before
// the failure. Such a setup gets a new lab.
func (table pauseTable) addTrial(ctx context.Context, setups []setup, f failure) error {
	const attempts = 3
	for range attempts {
		trials, err := runTrials(ctx, setups, f)
		if err != nil {
			return err
		}
		setups = nil
		for _, t := range trials {
			for cell, longest := range t.longest {
				table[cell] = append(table[cell], longest)
			}
			if t.disturbance != nil {
				fmt.Fprintf(os.Stderr, "pauses: %s was disturbed before the failure: %v\n", t.name, t.disturbance)
				setups = append(setups, t.setup)
			}
		}
		if setups == nil {
			return nil
		}
	}
	return fmt.Errorf("%s was disturbed in %d attempts; the machine may be too busy", setups[0].name, attempts)
}

// runTrials runs a trial of each setup.
func runTrials(ctx context.Context, setups []setup, f failure) (trials []*trial, err error) {
	for _, s := range setups {
		trials = append(trials, &trial{setup: s, longest: map[pauseCell]pause{}})
	}
	inEach := func(step func(*trial) error) error {
		return sideBySide(trials, func(t *trial) error {
			if err := step(t); err != nil {
				return fmt.Errorf("%s: %w", t.name, err)
			}
			return nil
		})
	}
	defer func() { err = errors.Join(err, inEach((*trial).close)) }()
	if err := inEach(func(t *trial) error { return t.build(ctx) }); err != nil {
		return nil, err
	}
	return trials, inEach(func(t *trial) error { return t.measure(ctx, f) })
}

// sideBySide calls do for all items concurrently, and waits for all calls.
func sideBySide[T any](items []T, do func(T) error) error {
	errs := make([]error, len(items))
	var calls sync.WaitGroup
	for i, item := range items {
		calls.Go(func() { errs[i] = do(item) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

// trial is one failure in the lab of a setup.
type trial struct {
	setup
	lab     *lab.Lab
	proxies proxyPair
	longest map[pauseCell]pause
	// disturbance says why the trial has ended without its failure.
	disturbance error
}

func (t *trial) build(ctx context.Context) (err error) {
	t.lab, err = lab.New(lab.Options{Cards: lab.NoCards, Hosts: lab.Standard("client", "g1", "g2", "w1", "s1", "s2")})
	if err != nil {
		return err
	}
	for _, name := range []string{"s1", "s2"} {
		if err := startPauseServers(ctx, t.lab.Host(name)); err != nil {
			return err
		}
	}
	t.proxies, err = t.start(ctx, t.lab, t.columns)
	return err
}

func (t *trial) close() error {
	if t.lab == nil {
		return nil
	}
	return t.lab.Close()
}

// measure starts the clients, causes the failure, and records the pauses.
func (t *trial) measure(ctx context.Context, f failure) error {
	ctx, cancel := context.WithCancel(ctx) // ends the clients
	defer cancel()
	var clients []*patientClient
	// The clients connect one after the other, so that a round robin gives each of the two servers one of them.
	for _, c := range slices.Repeat(t.columns, 2) {
		client := startPatientClient(ctx, t.lab.Host("client"), c, false)
		if err := client.awaitResponses(ctx, 1); err != nil {
			return err
		}
		clients = append(clients, client)
	}
	wait.Sleep(ctx, warmUp+rand.N(longestInterval))
	victims, err := t.chooseVictims(ctx, f, clients)
	if err != nil {
		t.disturbance = err
		return errors.Join(firstError(clients), ctx.Err())
	}
	failedAt := time.Now()
	if err := sideBySide(victims, cutOff); err != nil {
		return err
	}
	observation, endObservation := context.WithTimeout(ctx, pauseLimit)
	defer endObservation()
	if f.hasNewClients() {
		clients = append(clients, t.startNewClients(ctx)...)
	}
	awaitRecovery(observation, clients)
	for _, client := range clients {
		cell := pauseCell{client.column.name, f, client.isNew}
		t.longest[cell] = worst(t.longest[cell], client.pauseSince(failedAt))
	}
	return errors.Join(firstError(clients), ctx.Err())
}

// chooseVictims returns the machines that the failure hits. It first waits until all clients are served, because a pause after a
// false alarm would otherwise count as a part of the failure's pause.
func (t *trial) chooseVictims(ctx context.Context, f failure, clients []*patientClient) (victims []*lab.Host, err error) {
	ctx, cancel := context.WithTimeout(ctx, longestInterval)
	defer cancel()
	if err := sideBySide(clients, func(c *patientClient) error { return c.awaitResponses(ctx, 1) }); err != nil {
		return nil, err
	}
	proxy, server, err := t.proxies.inUse(ctx)
	if f.ofProxy {
		victims = append(victims, proxy)
	}
	if f.ofServer {
		victims = append(victims, server)
	}
	return victims, err
}

// cutOff makes the switch drop all frames of a host. For all other hosts, that is the same as a loss of power.
func cutOff(h *lab.Host) error {
	_, err := h.Isolate()
	return err
}

// startNewClients starts a client of each column every 100 ms, for a second.
func (t *trial) startNewClients(ctx context.Context) (clients []*patientClient) {
	for range 10 {
		for _, c := range t.columns {
			clients = append(clients, startPatientClient(ctx, t.lab.Host("client"), c, true))
		}
		wait.Sleep(ctx, 100*time.Millisecond)
	}
	return clients
}

// show prints the median and the worst trial of each cell.
func (table pauseTable) show(setups []setup, rows []pauseRow) {
	var columns []column
	for _, s := range setups {
		columns = append(columns, s.columns...)
	}
	line := func(name string, cell func(column) string) {
		fmt.Printf("%-34s", name)
		for _, c := range columns {
			fmt.Printf("%*s", max(len(c.name), len(">8000/>8000*"))+2, cell(c))
		}
		fmt.Println()
	}
	line("median/worst, ms", func(c column) string { return c.name })
	for _, row := range rows {
		line(row.name, func(c column) string { return summarize(table[pauseCell{c.name, row.failure, row.isNewClients}]) })
	}
	fmt.Println("* In at least one trial a connection broke, and the time includes the reconnection.  > The client was still waiting.")
}

func summarize(trials []pause) string {
	if len(trials) == 0 {
		return "-"
	}
	sorted := slices.SortedFunc(slices.Values(trials), pause.compare)
	all := worst(trials...)
	text := fmt.Sprintf("%v/%v", sorted[len(sorted)/2], all)
	if all.hasBroken {
		text += "*"
	}
	return text
}

// pause is a client's longest wait for a response.
type pause struct {
	length       time.Duration
	isUnfinished bool // the client was still waiting at pauseLimit
	hasBroken    bool // the client had to reconnect
}

func (p pause) String() string {
	if p.isUnfinished {
		return fmt.Sprint(">", p.length.Milliseconds())
	}
	return fmt.Sprint(p.length.Milliseconds())
}

// compare orders pauses by their length. An unfinished pause is longer than any finished one.
func (p pause) compare(other pause) int {
	switch {
	case p.isUnfinished == other.isUnfinished:
		return cmp.Compare(p.length, other.length)
	case p.isUnfinished:
		return 1
	}
	return -1
}

// worst returns the longest pause. It counts as broken if any of the connections has broken.
func worst(pauses ...pause) pause {
	longest := slices.MaxFunc(pauses, pause.compare)
	longest.hasBroken = slices.ContainsFunc(pauses, func(p pause) bool { return p.hasBroken })
	return longest
}
