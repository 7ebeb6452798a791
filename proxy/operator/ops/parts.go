package ops

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
)

// This file divides a command about a server among the groups, or the gateways, that decide about its services.

// A Part carries out an operation for some of its services.
type Part func(Operation) (Outcome, error)

// RunParts carries out an operation in all its parts at once, and combines their outcomes. It previews them first, so that
// nothing changes if one of them refuses.
func RunParts(o Operation, parts []Part) (Outcome, error) {
	if len(parts) == 1 {
		return parts[0](o)
	}
	if !o.IsPreview {
		preview := o
		preview.IsPreview = true
		if outcome, err := RunParts(preview, parts); err != nil {
			return outcome, err
		}
	}
	o.Progress = withoutRepeats(o.Progress)
	outcomes, errs := make([]Outcome, len(parts)), make([]error, len(parts))
	var running sync.WaitGroup
	for i, part := range parts {
		running.Go(func() { outcomes[i], errs[i] = part(o) })
	}
	running.Wait()
	return combine(outcomes, errs)
}

// withoutRepeats returns a function that several parts can call concurrently, and that reports each wait only once in a row.
func withoutRepeats(progress func(Progress)) func(Progress) {
	if progress == nil {
		return nil
	}
	var mu sync.Mutex
	var last string
	return func(p Progress) {
		mu.Lock()
		defer mu.Unlock()
		if p.Waiting == "" || p.Waiting != last {
			last = p.Waiting
			progress(p)
		}
	}
}

// combine returns the outcome of a whole operation. If a part has failed, it omits the summaries of the others, which may call it
// safe to proceed.
func combine(outcomes []Outcome, errs []error) (Outcome, error) {
	failure := combineErrors(errs)
	all := Outcome{Unfinished: failure != nil}
	var summaries []string
	for i, outcome := range outcomes {
		all.Cost = append(all.Cost, outcome.Cost...)
		if errs[i] != nil {
			all.Unfinished = all.Unfinished && outcome.Unfinished
		} else if failure != nil {
			continue
		}
		if outcome.Summary != "" && !slices.Contains(summaries, outcome.Summary) {
			summaries = append(summaries, outcome.Summary)
		}
		isListed := func(g inventory.ConnGroup) bool { // each part of a drain lists the connections of all services
			return slices.ContainsFunc(all.Remaining, func(other inventory.ConnGroup) bool { return other.Service == g.Service })
		}
		all.Remaining = append(all.Remaining, slices.DeleteFunc(outcome.Remaining, isListed)...)
	}
	all.Summary = strings.Join(summaries, " ")
	return all, failure
}

// combineErrors joins the errors of the parts, without those that only repeat another.
func combineErrors(errs []error) error {
	hasTimedOut := errors.Is(errors.Join(errs...), ErrTimeout)
	var distinct []error
	for _, err := range errs {
		if err == nil || hasTimedOut && errors.Is(err, errNeededElsewhere) {
			continue
		}
		if !slices.ContainsFunc(distinct, func(other error) bool { return other.Error() == err.Error() }) {
			distinct = append(distinct, err)
		}
	}
	return errors.Join(distinct...)
}

// target is the server or the service that an operation names in a group.
type target struct {
	group Group
	index int
}

// findTargets returns what an operation names, in each group.
func (r *Runner) findTargets(o Operation) ([]target, error) {
	var found []target
	for _, g := range r.groups {
		if !o.covers(g.Catalog()) {
			continue
		}
		for _, s := range g.Catalog() {
			if isAboutService(o.Action) && s.Name == o.Name {
				return []target{{g, s.Index}}, nil
			}
		}
		for i := range g.Catalog()[0].Servers {
			if !isAboutService(o.Action) && len(g.Catalog().Concerned(i, o.Name)) > 0 {
				found = append(found, target{g, i})
			}
		}
	}
	switch {
	case isAboutService(o.Action):
		return nil, fmt.Errorf("service %q: %w", o.Name, ErrUnknown)
	case len(found) == 0:
		return nil, fmt.Errorf("server %q: %w", o.Name, ErrUnknown)
	}
	return selectServers(o, found)
}

// selectServers returns those of the servers with the operation's name that it acts on. A statement about data, such as "it was
// copied", can hold for only one group.
func selectServers(o Operation, named []target) ([]target, error) {
	hostOf := func(t target) string {
		return hostName(t.group.Catalog().Concerned(t.index, o.Name)[0].Servers[t.index])
	}
	if i := slices.IndexFunc(named, func(t target) bool { return hostOf(t) != hostOf(named[0]) }); i >= 0 {
		return nil, fmt.Errorf("server %q: %w: it stands for both %s and %s; use SERVICE/%[1]s",
			o.Name, ErrAmbiguous, hostOf(named[0]), hostOf(named[i]))
	}
	withData := slices.DeleteFunc(slices.Clone(named), func(t target) bool { return !t.group.Catalog().NamesStateful(t.index, o.Name) })
	isOnlyForData := o.Action == servers.PromoteServer || o.Action == servers.DiscardServer
	switch {
	case len(withData) > 1 && (isOnlyForData || o.Copied):
		return nil, fmt.Errorf("server %q: %w: it has the data of services with different servers; use SERVICE/%[1]s", o.Name, ErrAmbiguous)
	case len(withData) == 1 && isOnlyForData:
		return withData, nil
	}
	return named, nil
}
