package servers

// commandExecutor carries out the plan for an operator's command.
type commandExecutor struct {
	hardState   *hardState
	replicas    *replicaTracker
	differences *differenceTracker
	staleness   *staleMarkIndex
	freezes     *freezeManager
	readmission *staleReadmission
	failover    *primarySelector
}

func (e *commandExecutor) carryOut(p commandPlan, c command) {
	srv := c.Target
	switch p {
	case planAdminState:
		if srv == e.replicas.joining {
			e.replicas.endJoin()
		}
		if c.concernsStateful() {
			e.hardState.changeNow(func(d *Decisions) { d.Servers[srv].AdminState = AdminState(c.Action) })
			return
		}
		for _, s := range c.services {
			e.hardState.updateServiceServer(s.Index, srv, func(p *ServiceServerDecisions) { p.AdminState = AdminState(c.Action) })
		}
	case planLeave:
		e.failover.beginLeaving(srv, AdminState(c.Action))
	case planClear:
		e.clearAdminState(c)
		e.confirm(c)
	case planTrust:
		e.confirm(c)
		e.hardState.changeNow(func(d *Decisions) {
			d.Servers[srv].Diverged = nil
			d.thawStateful()
		})
	case planReturn:
		e.readmission.begin(c)
	case planDropLegs:
		e.replicas.setMissed(srv, "it has responded differently ("+e.hardState.server(srv).Diverged.Reason+")")
	case planPromote:
		e.failover.promote(srv)
	case planFreeze:
		e.freezes.begin(srv, c.Limit)
	case planThaw:
		e.hardState.changeNow(func(d *Decisions) { d.thaw(srv) })
	}
}

// confirm applies `ready --yes` to a server in use: the operator states that the server has all data.
func (e *commandExecutor) confirm(c command) {
	if !c.Confirmed {
		return
	}
	e.staleness.confirmByOperator()
	for _, s := range c.stateful {
		e.hardState.updateServiceServer(s.Index, c.Target, func(p *ServiceServerDecisions) { p.Loss = nil })
	}
}

func (e *commandExecutor) clearAdminState(c command) {
	e.readmission.acceptCopies(c)
	e.hardState.changeNow(func(d *Decisions) { d.Servers[c.Target].AdminState = Ready })
	for _, s := range c.services {
		e.hardState.updateServiceServer(s.Index, c.Target, func(p *ServiceServerDecisions) {
			p.Waits = false
			p.AdminState = Ready
		})
		e.differences.reset(s.Index)
	}
}
