package servers

// executor carries out the plan for an operator's command.
type executor struct {
	ledger      *ledger
	replicas    *replicas
	differences *differences
	marks       *marks
	freezes     *freezes
	returns     *returns
	failover    *failover
}

func (x *executor) carryOut(p plan, c command) {
	i := c.Target
	switch p {
	case planAdminState:
		if i == x.replicas.joining {
			x.replicas.endJoin()
		}
		if c.concernsStateful() {
			x.ledger.changeNow(func(d *Decisions) { d.Servers[i].AdminState = AdminState(c.Action) })
			return
		}
		for _, s := range c.services {
			x.ledger.changeProgram(s.Index, i, func(p *ProgramDecisions) { p.AdminState = AdminState(c.Action) })
		}
	case planLeave:
		x.failover.beginLeaving(i, AdminState(c.Action))
	case planClear:
		x.clearAdminState(c)
		x.confirm(c)
	case planTrust:
		x.confirm(c)
		x.ledger.changeNow(func(d *Decisions) {
			d.Servers[i].Diverged = nil
			d.thawStateful()
		})
	case planReturn:
		x.returns.begin(c)
	case planDropLegs:
		x.replicas.setMissed(i, "it has responded differently ("+x.ledger.server(i).Diverged.Reason+")")
	case planPromote:
		x.failover.promote(i)
	case planFreeze:
		x.freezes.begin(i, c.Limit)
	case planThaw:
		x.ledger.changeNow(func(d *Decisions) { d.thaw(i) })
	}
}

// confirm applies `ready --yes` to a server in use: the operator states that the server has all data.
func (x *executor) confirm(c command) {
	if !c.Confirmed {
		return
	}
	x.marks.vouch()
	for _, s := range c.stateful {
		x.ledger.changeProgram(s.Index, c.Target, func(p *ProgramDecisions) { p.Loss = nil })
	}
}

func (x *executor) clearAdminState(c command) {
	x.returns.acceptCopies(c)
	x.ledger.changeNow(func(d *Decisions) { d.Servers[c.Target].AdminState = Ready })
	for _, s := range c.services {
		x.ledger.changeProgram(s.Index, c.Target, func(p *ProgramDecisions) {
			p.Waits = false
			p.AdminState = Ready
		})
		x.differences.reset(s.Index)
	}
}
