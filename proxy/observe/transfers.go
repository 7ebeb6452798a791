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
	s := o.services[serviceID]
	if s == nil {
		return
	}
	if server := s.Latest().Find(serverID); server >= 0 {
		s.Report(servers.MissedUpload{Service: s.Index, Server: server})
	}
}

// exclude implements ftp.Service.Exclude. With one leg, no other server is meant to have a write, and a stateful service
// has its own rules.
func (s *Service) exclude(except []uint16) bool {
	if s.Config.Legs == 1 || s.Config.Stateful {
		return true
	}
	now := s.State()
	areStale := true
	for i, server := range now.Servers {
		switch {
		case slices.Contains(except, server.ID):
		case now.States[i].MissStoredAt.IsZero():
			s.Report(servers.MissedUpload{Service: s.Index, Server: i, IsUnconfirmed: true})
			areStale = false
		case !s.StandbysKnow(now.States[i].MissStoredAt): // after a takeover the server would return without the confirmed files
			areStale = false
		}
	}
	return areStale
}

// Wrote handles a command of FTP that has changed files.
func (o *Observer) Wrote(c conn.Conn) {
	if s := o.services[c.Service]; s != nil {
		s.reportAbsent(c)
	}
}

// reportMissedUpload calls reportAbsent for a closed connection that has carried an FTP upload. This also finds an upload
// whose command has passed another gateway.
func (s *Service) reportMissedUpload(c conn.Conn) {
	if c.HasAsked && s.FTP.IsData(c.Destination.Port()) {
		s.reportAbsent(c)
	}
}

// reportAbsent reports a write, and the servers that have no live leg in its connection. A stateful service has its own rules
// for missed data, and with one leg each write reaches only one server. If no leg is live, the client has got an error.
func (s *Service) reportAbsent(c conn.Conn) {
	if s.Config.Stateful || !slices.ContainsFunc(c.Legs, func(l conn.Leg) bool { return l.Up }) {
		return
	}
	s.Report(servers.Uploaded{Service: s.Index})
	for i, server := range s.Latest().Servers {
		tookPart := slices.ContainsFunc(c.Legs, func(l conn.Leg) bool { return l.Up && l.Server == server.ID })
		if !tookPart && s.Config.Legs == 2 {
			s.Report(servers.MissedUpload{Service: s.Index, Server: i})
		}
	}
}
