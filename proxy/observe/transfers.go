package observe

import (
	"slices"

	"sttcp/proxy/conn"
	"sttcp/proxy/servers"
)

// Packet passes a packet of an FTP control connection to the ftp.Rewriter.
func (o *Observer) Packet(p conn.Packet) { o.ftp.Packet(p) }

// noteTransfer passes the state of an FTP data connection to the ftp.Rewriter. It ignores other connections.
func (o *Observer) noteTransfer(s *Service, c conn.Conn) {
	if s.FTP.IsData(c.Destination.Port()) {
		c.Differs = c.Differs && !s.dataRules.Unchecked
		o.ftp.NoteData(c)
	}
}

// findTransfer calls noteTransfer for a connection that is still in the table.
func (o *Observer) findTransfer(s *Service, id conn.ID) {
	if !s.FTP.IsUsed() {
		return
	}
	if c, ok := o.kernel.Lookup(id); ok {
		o.noteTransfer(s, c)
	}
}

// reportRejectedUpload reports a server that has answered an upload with an error, although the other one has stored it.
func (o *Observer) reportRejectedUpload(serviceID, serverID uint16) {
	if s := o.services[serviceID]; s != nil && s.Find(serverID) >= 0 {
		s.Report(servers.MissedUpload{Service: s.Index, Server: s.Find(serverID)})
	}
}

// reportMissedUpload reports the servers that have missed part of an FTP upload, if a closed connection has carried one.
// A stateful service has its own rules for missed data, and with one leg each upload reaches only one server.
func (s *Service) reportMissedUpload(c conn.Conn) {
	isMirrored := !s.Config.Stateful && s.Config.Legs == 2
	isUpload := c.FromClient > 0 && s.FTP.IsData(c.Destination.Port())
	if !isMirrored || !isUpload {
		return
	}
	for _, server := range s.missingUpload(c) {
		s.Report(servers.MissedUpload{Service: s.Index, Server: server})
	}
}

// missingUpload returns the servers that should have got an upload, but did not take part until its end. It returns
// none if no server did, because the client has then got an error.
func (s *Service) missingUpload(c conn.Conn) (missing []int) {
	tookPart := func(l conn.Leg) bool { return l.Lost == 0 }
	if !slices.ContainsFunc(c.Legs, tookPart) {
		return nil
	}
	for i, server := range s.Servers {
		leg := slices.IndexFunc(c.Legs, func(l conn.Leg) bool { return l.Server == server.ID })
		// Of more than two servers, a healthy one may just not have been chosen.
		wasDue := len(s.Servers) == 2 || s.Health.IsDown(i)
		if leg < 0 && wasDue || leg >= 0 && !tookPart(c.Legs[leg]) {
			missing = append(missing, i)
		}
	}
	return missing
}
