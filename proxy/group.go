package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// group contains services that have the same servers. It carries out the decisions of servers.Group about these
// servers. Controller.mu guards it.
type group struct {
	state    *servers.Group
	services []*service       // in the same order as in servers.Config; each one's servers have the group's order
	begin    []servers.Effect // effects of servers.New, which Intercept carries out
	record   servers.Decisions   // newest record of the decisions; it may not be on disk yet
	counting tally
	leads    bool // in a cluster: this gateway has the lease to decide about the stateful services
}

// groupServices puts services with the same servers into one group, and gives their servers the same order. In
// a cluster, services of different virtual IPs have different groups, because each virtual IP can move alone.
func groupServices(all []*service, clustered bool) (groups []*group) {
	for _, s := range all {
		i := slices.IndexFunc(groups, func(g *group) bool {
			return (!clustered || g.services[0].vip == s.vip) && s.arrange(g.services[0].servers)
		})
		if i < 0 {
			i = len(groups)
			groups = append(groups, &group{})
		}
		g := groups[i]
		s.group, s.index = g, len(g.services)
		g.services = append(g.services, s)
	}
	return groups
}

// arrange gives a service's servers the order of `like`. It returns false if the two lists do not have the same addresses.
func (s *service) arrange(like []server) bool {
	rest := slices.Clone(s.servers)
	var out []server
	for _, x := range like {
		i := slices.IndexFunc(rest, func(o server) bool { return o.Address == x.Address })
		if i < 0 {
			return false
		}
		out = append(out, rest[i])
		rest = slices.Delete(rest, i, i+1)
	}
	if len(rest) > 0 {
		return false
	}
	s.servers = out
	return true
}

// names returns the names of a service's servers, in the order of the group.
func (s *service) names() (names []string) {
	for _, x := range s.servers {
		names = append(names, x.Name)
	}
	return names
}

// config returns the group's configuration for servers.New.
func (g *group) config() (c servers.Config) {
	for _, s := range g.services {
		c.Services = append(c.Services, servers.Service{
			Name: s.cfg.Name, Servers: s.names(), Stateful: s.cfg.Stateful, Legs: s.cfg.Legs, Manual: s.cfg.Rejoin == configs.RejoinManual,
			IgnoreDifferences: s.cfg.OnDivergence == configs.DivergeIgnore, Uncompared: s.cfg.Compare.Mode == configs.CompareOff,
		})
	}
	c.Servers = c.Services[0].Servers
	return c
}

// start returns what servers.New must know about the running plane.
func (g *group) start(k kernel) servers.Start {
	st := servers.Start{Plane: k.Table()}
	for _, s := range g.services {
		if i := s.find(k.Active(s.id)); s.cfg.Stateful && i >= 0 {
			st.Active = g.services[0].servers[i].Name
		}
	}
	return st
}

// step passes an event to a group, unless another gateway decides about it, and carries out the effects.
func (p *Controller) step(g *group, e servers.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isPassive(g) {
		p.carryOut(g, g.state.Step(time.Now(), e))
	}
}

// carryOut carries out effects, one after the other. The caller holds mu.
func (p *Controller) carryOut(g *group, effects []servers.Effect) {
	var errs []error
	legs := false
	for _, e := range effects {
		var err error
		switch e := e.(type) {
		case servers.Use:
			err = p.setServerMode(g.services[e.Service], e.Server, e.Mode)
		case servers.Activate:
			err = p.activate(g.services[e.Service], e.Server)
		case servers.Freeze:
			err = p.freeze(g.services[e.Service], e.On)
		case servers.Gate:
			err = p.setGate(g.services[e.Service], e.Open)
		case servers.Legs:
			s := g.services[e.Service]
			legs = legs || s.legs != e.Number
			s.legs = e.Number
		case servers.ConfirmClose:
			err = p.confirmEnd(e)
		case servers.Write:
			g.record = e.Decisions
			p.writeRecordsSoon()
		case servers.Check:
			checks := g.services[e.Service].checks
			time.AfterFunc(e.After, func() { checks.CheckNow(e.Server) })
		case servers.Count:
			time.AfterFunc(e.After, func() { p.count(g, e.ID) })
		case servers.Close:
			go p.closeWithout(g, e.Server)
		default:
			p.report(g, e)
		}
		errs = append(errs, err)
	}
	if legs {
		errs = append(errs, p.setServices())
	}
	if err := errors.Join(errs...); err != nil {
		p.log.Error("failed to change the plane's servers", "error", err)
	}
}

var modes = map[servers.Mode]datapath.ServerState{
	servers.Full: datapath.ServerUp, servers.Failing: datapath.ServerDown, servers.Draining: datapath.ServerDrained, servers.Out: datapath.ServerOut,
}

func (p *Controller) setServerMode(s *service, i int, m servers.Mode) error {
	id := s.servers[i].id
	err := p.datapath.SetServer(id, modes[m])
	if m == servers.Full {
		return err
	}
	if m == servers.Out && s.cfg.Stateful {
		for _, x := range s.servers {
			p.datapath.ClearMissed(x.id)
		}
	}
	return errors.Join(err, p.datapath.Recheck(s.id))
}

func (p *Controller) activate(s *service, i int) error {
	id := datapath.NoServer
	if i != servers.None {
		id = s.servers[i].id
	}
	err := p.datapath.SetActive(s.id, id)
	if !s.cfg.Stateful || i == servers.None {
		return err
	}
	return errors.Join(err, p.datapath.Recheck(s.id))
}

func (p *Controller) freeze(s *service, on bool) error {
	err := p.datapath.SetFrozen(s.id, on)
	if on {
		return err
	}
	return errors.Join(err, p.datapath.Recheck(s.id))
}

// setGate opens or closes the gate of a stateful service. Clients that wait at it get their answers when it opens.
func (p *Controller) setGate(s *service, open bool) error {
	if wasOpen := p.datapath.SetGate(s.id, open); wasOpen && !open {
		s.pardons.Add(1)
	}
	if !open {
		return nil
	}
	return p.datapath.Recheck(s.id)
}

// confirmEnd sends the plane that a server works, so that the end of its leg also ends the client's connection.
// The index of a server is also the index of its leg.
func (p *Controller) confirmEnd(e servers.ConfirmClose) error {
	return p.datapath.SendCommand(datapath.ID(e.Conn), datapath.Command{Kind: datapath.PortOpen, Leg: e.Server})
}

// name returns a server's name in the first stateful service, or in the first one if all are stateless.
func (g *group) name(i int) string {
	stateful := slices.IndexFunc(g.services, func(s *service) bool { return s.cfg.Stateful })
	return g.services[max(0, stateful)].servers[i].Name
}

// report logs a change of a server's state or of the primary, or that data may be lost.
func (p *Controller) report(g *group, e servers.Effect) {
	switch e := e.(type) {
	case servers.StateChanged:
		level := map[bool]slog.Level{true: slog.LevelInfo, false: slog.LevelWarn}[e.To == servers.Up]
		p.log.Log(context.Background(), level, "server state changed", "service", g.services[e.Service].cfg.Name, "server", g.services[e.Service].servers[e.Server].Name, "from", e.From, "to", e.To, "reason", e.Reason)
	case servers.PrimaryChanged:
		if len(g.services[0].servers) > 2 {
			return // each client has its own primary
		}
		var names []string
		for _, s := range g.services {
			names = append(names, s.cfg.Name)
		}
		p.log.Warn("primary changed", "services", names, "from", g.name(e.From), "to", g.name(e.To))
	case servers.LossAccepted:
		p.log.Error("data may be lost: no other server has it either", "server", g.name(e.Server), "reason", e.Reason)
	}
}

// saved is the form in which a group's record is stored on disk.
type saved struct {
	Services []string            `json:"services"`
	Names    map[string][]string `json:"names"` // each service's names for the servers; Record has those of the first service
	Record   json.RawMessage     `json:"record"`
}

// readRecords decodes the records of all groups, and returns them by the names of their services. Each record
// has the server names of its service, because the service may be in another group now.
func readRecords(b []byte) (map[string]servers.Decisions, error) {
	out := map[string]servers.Decisions{}
	if len(b) == 0 {
		return out, nil
	}
	var all []saved
	if err := json.Unmarshal(b, &all); err != nil {
		return nil, fmt.Errorf("read records of servers: %w", err)
	}
	for _, x := range all {
		r, err := servers.Decode(x.Record)
		if err != nil {
			return nil, fmt.Errorf("read records of servers: services %v: %w", x.Services, err)
		}
		for _, name := range x.Services {
			out[name] = r.Rename(x.Names[x.Services[0]], x.Names[name])
		}
	}
	return out, nil
}

// formerRecord returns the stored record of one of the group's services. It prefers a stateful service, because
// the record of a stateless one may not list the stale servers.
func (g *group) formerRecord(records map[string]servers.Decisions) (former servers.Decisions) {
	for _, s := range g.services {
		if r, ok := records[s.cfg.Name]; ok && (s.cfg.Stateful || former.Servers == nil) {
			if former = r.Rename(s.names(), g.services[0].names()); s.cfg.Stateful {
				break
			}
		}
	}
	return former
}

// writeRecordsSoon makes keepRecords write the newest records.
func (p *Controller) writeRecordsSoon() {
	select {
	case p.unsaved <- struct{}{}:
	default:
	}
}

// writeRecords writes the newest records to disk, and in a cluster to a majority of the voters. Then the groups
// continue with the decisions that had to wait for this.
func (p *Controller) writeRecords() error {
	p.mu.Lock()
	b, err := encodeRecords(p.groups)
	numbers := make([]uint64, len(p.groups))
	for i, g := range p.groups {
		numbers[i] = g.record.Number
	}
	p.mu.Unlock()
	if err == nil {
		err = p.store.Write(b)
	}
	if err != nil {
		return err
	}
	var errs []error
	for i, g := range p.groups {
		if err := p.replicateRecord(g); err != nil {
			errs = append(errs, err)
			continue
		}
		p.step(g, servers.Stored{Number: numbers[i]})
	}
	return errors.Join(errs...)
}

// encodeRecords encodes the newest records in the form that readRecords reads. The caller holds mu.
func encodeRecords(groups []*group) ([]byte, error) {
	var all []saved
	for _, g := range groups {
		r, err := g.record.Encode()
		if err != nil {
			return nil, err
		}
		x := saved{Record: r, Names: map[string][]string{}}
		for _, s := range g.services {
			x.Services, x.Names[s.cfg.Name] = append(x.Services, s.cfg.Name), s.names()
		}
		all = append(all, x)
	}
	return json.Marshal(all)
}

// keepRecords writes the records to disk whenever they have changed, until ctx ends.
func (p *Controller) keepRecords(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.unsaved:
		}
		if err := p.writeRecords(); err != nil {
			p.log.Error("decisions about servers cannot be written to disk; changes of stateful services' servers wait", "error", err)
			time.AfterFunc(time.Second, p.writeRecordsSoon)
		}
	}
}
