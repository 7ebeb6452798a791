package proxy

import (
	"slices"

	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// noteUpload reports the servers that have missed part of an FTP upload, if a closed connection has carried one.
// A stateful service has its own rules for missed data, and with one leg each upload reaches only one server.
func (p *Controller) noteUpload(s *service, c datapath.Connection) {
	isMirrored := !s.cfg.Stateful && s.cfg.Legs == 2
	if !isMirrored || c.FromClient == 0 || !p.isFTPData(s, c.Destination.Port()) {
		return
	}
	for _, i := range s.missingUpload(c) {
		p.step(s.group, servers.MissedUpload{Service: s.index, Server: i})
	}
}

// noteRejectedUpload reports a server that has answered an upload with an error, although the other one has stored it.
func (p *Controller) noteRejectedUpload(service, server uint16) {
	if s := p.service(service); s != nil && s.find(server) >= 0 {
		p.step(s.group, servers.MissedUpload{Service: s.index, Server: s.find(server)})
	}
}

// missingUpload returns the servers that should have got an upload, but did not take part until its end. It returns
// none if no server did, because the client has then got an error.
func (s *service) missingUpload(c datapath.Connection) (missing []int) {
	tookPart := func(l datapath.Leg) bool { return l.Lost == 0 }
	if !slices.ContainsFunc(c.Legs, tookPart) {
		return nil
	}
	for i, x := range s.servers {
		leg := slices.IndexFunc(c.Legs, func(l datapath.Leg) bool { return l.Server == x.id })
		// Of more than two servers, a healthy one may just not have been chosen.
		wasDue := len(s.servers) == 2 || s.failing.Load()&(1<<i) != 0
		if leg < 0 && wasDue || leg >= 0 && !tookPart(c.Legs[leg]) {
			missing = append(missing, i)
		}
	}
	return missing
}
