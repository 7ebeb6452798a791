package controller

import (
	"context"
	"log/slog"
	"slices"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// removedServer is a server that was removed from the configuration, or the old address of a server whose host name has
// changed its address.
type removedServer struct {
	catalog.Server
	use        conn.ServerState
	stopChecks context.CancelFunc
}

// removedServers manages a service's removed servers while connections still use them.
type removedServers struct {
	service  *service
	plane    serverTable
	log      *slog.Logger
	loop     *loop
	checks   *goroutineGroup
	mayCheck func() bool // reports whether the health checks have started
	onChange func()      // called in the loop after a new state is written to the data plane

	byID map[uint16]*removedServer // owned by the loop
}

// follow synchronizes byID with the catalog. A newly removed server keeps the state that it has in the data plane.
// It runs in the loop, or before the loop starts.
func (r *removedServers) follow() {
	latest := r.service.Latest().RemovedServers
	for id, prev := range r.byID {
		if !slices.ContainsFunc(latest, func(server catalog.Server) bool { return server.ID == id }) {
			prev.stopChecks()
			delete(r.byID, id)
		}
	}
	for _, server := range latest {
		if r.byID[server.ID] == nil {
			ctx, stop := context.WithCancel(r.checks.ctx)
			prev := &removedServer{Server: server, use: r.plane.ServerState(server.ID), stopChecks: stop}
			r.byID[server.ID] = prev
			r.checks.start(func(context.Context) { r.check(ctx, prev) })
		}
	}
}

// check keeps checking a removed server of a stateless service as long as it has connections, so that these connections
// notice if the machine fails. It runs until ctx ends.
func (r *removedServers) check(ctx context.Context, prev *removedServer) {
	s := r.service
	if s.Config.Stateful {
		return
	}
	isNeeded := func() bool { return r.mayCheck() && r.plane.Legs(prev.ID) > 0 }
	s.health.CheckPort(ctx, s.Config.ServerAddr(prev.Server.Server), isNeeded, func(isUp bool) {
		r.loop.post(func() { r.recordHealth(prev, isUp) })
	})
}

// recordHealth applies a health result to a removed server, without overriding an operator's drain or maint. It runs in
// the loop.
func (r *removedServers) recordHealth(prev *removedServer, isUp bool) {
	switch {
	case r.byID[prev.ID] != prev: // the host name resolves to this address again
	case isUp && prev.use.IsFailing():
		r.plane.Doubt(prev.ID)
		r.set(prev, conn.ServerUp)
	case !isUp && prev.use == conn.ServerUp:
		r.set(prev, conn.ServerDown)
	}
}

// evict drops the legs to removed servers in two cases: the service is stateful, so clients would otherwise wait for the
// removed server; or it is a backup server that on_marked_up displaces. Call it once the decisions without these servers are
// stored. It runs in the loop.
func (r *removedServers) evict(machine *servers.Group) {
	s := r.service
	for _, prev := range r.byID {
		isDisplaced := prev.Backup && !s.Config.HasOwnLegs() && machine.DisplacesBackups(s.Index) // see setServer
		if (s.Config.Stateful || isDisplaced) && prev.use != conn.ServerOut {
			r.set(prev, conn.ServerOut)
		}
	}
}

func (r *removedServers) set(prev *removedServer, to conn.ServerState) {
	prev.use = to
	if err := r.plane.SetServer(prev.ID, to); err != nil {
		r.log.Error("failed to change the data plane's servers", "error", err)
	}
	r.onChange()
}
