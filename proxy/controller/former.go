package controller

import (
	"context"
	"log/slog"
	"slices"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// formerServer is a server that was removed from the configuration, or the old address of a server whose host name has
// changed its address.
type formerServer struct {
	catalog.Server
	use        conn.ServerState
	stopChecks context.CancelFunc
}

// formerServers looks after the former servers of a service while connections still use them.
type formerServers struct {
	service  *service
	plane    kernel
	log      *slog.Logger
	loop     *loop
	checks   *tasks
	mayCheck func() bool // reports whether the health checks have started
	onChange func()      // called in the loop when the data plane has got a new state

	byID map[uint16]*formerServer // owned by the loop
}

// follow synchronizes byID with the catalog. A newly removed server keeps the state that it has in the data plane.
// It runs in the loop, or before the loop starts.
func (f *formerServers) follow() {
	latest := f.service.Latest().Former
	for id, former := range f.byID {
		if !slices.ContainsFunc(latest, func(server catalog.Server) bool { return server.ID == id }) {
			former.stopChecks()
			delete(f.byID, id)
		}
	}
	for _, server := range latest {
		if f.byID[server.ID] == nil {
			ctx, stop := context.WithCancel(f.checks.ctx)
			former := &formerServer{Server: server, use: f.plane.ServerState(server.ID), stopChecks: stop}
			f.byID[server.ID] = former
			f.checks.start(func(context.Context) { f.check(ctx, former) })
		}
	}
}

// check keeps checking a removed server of a stateless service as long as it has connections, so that these connections
// notice if the machine fails. It runs until ctx ends.
func (f *formerServers) check(ctx context.Context, former *formerServer) {
	s := f.service
	if s.Config.Stateful {
		return
	}
	isNeeded := func() bool { return f.mayCheck() && f.plane.Legs(former.ID) > 0 }
	s.health.CheckPort(ctx, s.Config.ServerAddr(former.Server.Server), isNeeded, func(isUp bool) {
		f.loop.post(func() { f.noteHealth(former, isUp) })
	})
}

// noteHealth applies a health result to a removed server, without overriding an operator's drain or maint. It runs in
// the loop.
func (f *formerServers) noteHealth(former *formerServer, isUp bool) {
	switch {
	case f.byID[former.ID] != former: // a host name has returned to its address
	case isUp && former.use.IsFailing():
		f.plane.Doubt(former.ID)
		f.set(former, conn.ServerUp)
	case !isUp && former.use == conn.ServerUp:
		f.set(former, conn.ServerDown)
	}
}

// evict drops the legs to removed servers in two cases: the service is stateful, so that clients would wait for the
// removed server; or it is a backup server that on_marked_up displaces. Call it once the decisions without these servers are
// stored. It runs in the loop.
func (f *formerServers) evict(machine *servers.Group) {
	s := f.service
	for _, former := range f.byID {
		isDisplaced := former.Backup && !s.Config.HasOwnLegs() && machine.DisplacesBackups(s.Index) // see setServer
		if (s.Config.Stateful || isDisplaced) && former.use != conn.ServerOut {
			f.set(former, conn.ServerOut)
		}
	}
}

func (f *formerServers) set(former *formerServer, to conn.ServerState) {
	former.use = to
	if err := f.plane.SetServer(former.ID, to); err != nil {
		f.log.Error("failed to change the data plane's servers", "error", err)
	}
	f.onChange()
}
