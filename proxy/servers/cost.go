package servers

import (
	"cmp"
	"fmt"
	"slices"

	"sttcp/configs"
)

// cost returns the consequences of a command's plan, in sentences.
func (pl *commandPlanner) cost(c command, loads [][]ConnCounts) ([]string, error) {
	p, err := pl.plan(c)
	if err != nil {
		return nil, err
	}
	switch p {
	case planThaw:
		isCopyDue := slices.ContainsFunc(pl.hardState.servers, func(srv int) bool { return pl.hardState.needsCopy(c.Target, srv) })
		if !pl.catalog[c.Target].Config.Stateful && !isCopyDue {
			return nil, nil
		}
		return []string{"Data that was copied during the freeze will be out of date. Use sttcp server ready --copied instead, " +
			"which ends the freeze."}, nil
	case planFreeze:
		open := 0
		name := pl.catalog[c.Target].Name
		for _, l := range loads[c.Target] {
			open = max(open, l.Legs+l.Without)
		}
		cost := []string{fmt.Sprintf("%d clients of service %s will wait until sttcp service thaw %[2]s; some may give up.", open, name)}
		if pl.catalog[c.Target].Config.IsFTP() {
			cost[0] = fmt.Sprintf("New writes to service %s will wait until the freeze ends; logins and downloads continue.", name)
		}
		if c.Limit > 0 {
			cost = append(cost, fmt.Sprintf("The freeze ends automatically after %v.", c.Limit))
		}
		if others := pl.freezes.missingCommands(c.Target); others != "" && pl.catalog[c.Target].Config.Stateful {
			cost = append(cost, "Other stateful services on these servers are not frozen. Before you copy data, also run "+others+".")
		}
		return cost, nil
	}
	name := c.Name
	data := totalLoad(loads, pl.hardState.stateful, c.Target)
	switch p {
	case planLeave:
		return append([]string{
			fmt.Sprintf("Server %s will be stale: it will receive no more data, and needs a copy of the data before it can rejoin.", name),
			"Until it returns, no other server can take over.",
		}, pl.statelessCost(c, loads)...), nil
	case planPromote:
		return []string{
			fmt.Sprintf("Server %s lacks data: %s. Data that exists only on other servers will be lost.", name, pl.whyLacksData(c.Target)),
			fmt.Sprintf("All other servers will be stale. %d connections are closed.", data.Without),
		}, nil
	case planReturn:
		return pl.returnCost(c, loads), nil
	case planTrust:
		return []string{
			fmt.Sprintf("Server %s may become primary, although its responses differed (%s).",
				name, pl.hardState.server(c.Target).Diverged.Reason),
			"Compare the data first: if it differs, acknowledged writes will be lost. This ends a freeze.",
		}, nil
	case planAdminState:
		return pl.statelessCost(c, loads), nil
	case planClear:
		return pl.copyCost(c), nil
	}
	return nil, nil
}

// returnCost returns the consequences of bringing a stale server back.
func (pl *commandPlanner) returnCost(c command, loads [][]ConnCounts) []string {
	var cost []string
	for _, svc := range pl.hardState.stateful {
		s := pl.catalog[svc]
		without := loads[svc][c.Target].Without
		if s.Config.HasSession() {
			cost = append(cost, fmt.Sprintf("Service %s: %d connections do not include %s. It joins them; those that it cannot join "+
				"are closed.", s.Name, without, c.Name))
		} else {
			cost = append(cost, fmt.Sprintf("Service %s has no session: %d connections that do not include %s will be closed "+
				"as soon as they are idle.", s.Name, without, c.Name))
		}
	}
	return append(cost, "The freeze ends.")
}

// copyCost returns the consequences of acceptCopies.
func (pl *commandPlanner) copyCost(c command) (cost []string) {
	for _, s := range c.services {
		switch svc := s.Index; {
		case !pl.freezes.coversCopy(c, svc), pl.hardState.decided.whyStale(svc, c.Target) == nil:
		case !pl.freezes.isFrozen(svc):
			cost = append(cost, fmt.Sprintf("Service %s is not frozen: if a client has written since the copy began, %s may be missing that write.",
				s.Name, c.Name))
		case !pl.readmission.willThaw(svc):
			cost = append(cost, fmt.Sprintf("The freeze of service %s ends.", s.Name))
		}
	}
	return cost
}

// statelessCost returns the consequences of drain or maint for each stateless service affected. Which connections survive a
// maint is not known here.
func (pl *commandPlanner) statelessCost(c command, loads [][]ConnCounts) (cost []string) {
	for _, s := range c.stateless {
		l := loads[s.Index][c.Target]
		switch does := s.Config.Traits(); {
		case c.Action == DrainServer && (does.MovesOnDrain || does.WritesTo == configs.TwoServers):
			cost = append(cost, fmt.Sprintf("Service %s: %s will receive no new connections; %d open ones leave it if they can.",
				s.Name, s.Servers[c.Target].Name, l.Legs))
		case c.Action == DrainServer:
			cost = append(cost, fmt.Sprintf("Service %s: %s will receive no new connections; %d continue until they end.",
				s.Name, s.Servers[c.Target].Name, l.Legs))
		}
		if !slices.ContainsFunc(pl.hardState.servers, func(o int) bool { return o != c.Target && pl.stateless.serves(s.Index, o) }) {
			cost = append(cost, fmt.Sprintf("Service %s has no other server that is up: new clients are refused.", s.Name))
		}
	}
	return cost
}

// whyLacksData returns the reason why server srv may be missing data.
func (pl *commandPlanner) whyLacksData(srv int) string {
	if lost := cmp.Or(pl.hardState.server(srv).Stale, pl.hardState.server(srv).Missed, pl.sources.loss(pl.hardState.stateful[0], srv)); lost != nil {
		return lost.Reason
	}
	return "it may not have everything that the primary has"
}
