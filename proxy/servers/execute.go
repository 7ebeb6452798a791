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

func (x *commandExecutor) carryOut(p commandPlan, c command) {
	srv := c.Target
	switch p {
	case planAdminState:
		if srv == x.replicas.joining {
			x.replicas.endJoin()
		}
		if c.concernsStateful() {
			x.hardState.changeNow(func(d *Decisions) { d.Servers[srv].AdminState = AdminState(c.Action) })
			return
		}
		for _, s := range c.services {
			x.hardState.updateServiceServer(s.Index, srv, func(p *ServiceServerDecisions) { p.AdminState = AdminState(c.Action) })
		}
	case planLeave:
		x.failover.beginLeaving(srv, AdminState(c.Action))
	case planClear:
		x.clearAdminState(c)
		x.confirm(c)
	case planTrust:
		x.confirm(c)
		x.hardState.changeNow(func(d *Decisions) {
			d.Servers[srv].Diverged = nil
			d.thawStateful()
		})
	case planReturn:
		x.readmission.begin(c)
	case planDropLegs:
		x.replicas.setMissed(srv, "it has responded differently ("+x.hardState.server(srv).Diverged.Reason+")")
	case planPromote:
		x.failover.promote(srv)
	case planFreeze:
		x.freezes.begin(srv, c.Limit)
	case planThaw:
		x.hardState.changeNow(func(d *Decisions) { d.thaw(srv) })
	}
}

// confirm applies `ready --yes` to a server in use: the operator states that the server has all data.
func (x *commandExecutor) confirm(c command) {
	if !c.Confirmed {
		return
	}
	x.staleness.confirmByOperator()
	for _, s := range c.stateful {
		x.hardState.updateServiceServer(s.Index, c.Target, func(p *ServiceServerDecisions) { p.Loss = nil })
	}
}

func (x *commandExecutor) clearAdminState(c command) {
	x.readmission.acceptCopies(c)
	x.hardState.changeNow(func(d *Decisions) { d.Servers[c.Target].AdminState = Ready })
	for _, s := range c.services {
		x.hardState.updateServiceServer(s.Index, c.Target, func(p *ServiceServerDecisions) {
			p.Waits = false
			p.AdminState = Ready
		})
		x.differences.reset(s.Index)
	}
}
