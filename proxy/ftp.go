package proxy

import (
	"slices"

	"sttcp/configs"
	"sttcp/proxy/datapath"
	"sttcp/proxy/ftp"
)

const (
	ftpPort = 21
	// Each service with FTP gets a range of dataPorts ports of its virtual IP for data connections. It is
	// the first range from firstDataPort on that no service uses.
	firstDataPort = 30000
	dataPorts     = 1000
)

// ftpPorts returns the port for a service's FTP control connections, and the range for its data connections.
// control is 0 if the service does not use FTP, or if no range is free.
func (p *Controller) ftpPorts(s *service) (control uint16, data configs.PortRange) {
	control = controlPort(s.cfg)
	if control == 0 {
		return 0, data
	}
	for first := firstDataPort; first+dataPorts <= 1<<16; first += dataPorts {
		data = configs.PortRange{First: uint16(first), Last: uint16(first + dataPorts - 1)}
		if !p.portsUsed(data) {
			return control, data
		}
	}
	return 0, configs.PortRange{}
}

// isFTPData reports whether port belongs to the service's range for data connections.
func (p *Controller) isFTPData(s *service, port uint16) bool {
	control, data := p.ftpPorts(s)
	return control != 0 && data.Contains(port)
}

// controlPort returns the port for a service's FTP control connections, or 0 if it does not use FTP.
func controlPort(s *configs.Service) uint16 {
	switch {
	case s.Protocol == configs.ProtocolFTP:
		return s.Ports[0].First
	case s.Protocol == configs.ProtocolAuto && s.HasPort(ftpPort):
		return ftpPort
	}
	return 0
}

// portsUsed reports whether any service uses a port in the range x.
func (p *Controller) portsUsed(x configs.PortRange) bool {
	return slices.ContainsFunc(p.services, func(s *service) bool {
		return slices.ContainsFunc(s.cfg.Ports, x.Overlaps)
	})
}

// clientPorts returns the ports to which a service's clients connect, including those for FTP data connections.
func (p *Controller) clientPorts(s *service) []configs.PortRange {
	if control, data := p.ftpPorts(s); control != 0 {
		return append(slices.Clip(s.cfg.Ports), data)
	}
	return s.cfg.Ports
}

// newFTP returns the ftp.Rewriter for all services.
func (p *Controller) newFTP() *ftp.Rewriter {
	ports := map[uint16]configs.PortRange{}
	for _, s := range p.services {
		_, ports[s.id] = p.ftpPorts(s)
	}
	return ftp.New(p.datapath, ports, p.noteRejectedUpload, p.log)
}

func (a *answers) Packet(p datapath.Packet) { a.ftp.Packet(p) }

// noteTransfer passes the state of an FTP data connection to the ftp.Rewriter. It ignores other connections.
func (a *answers) noteTransfer(s *service, c datapath.Connection) {
	if a.plane.isFTPData(s, c.Destination.Port()) {
		c.Differs = c.Differs && !s.compared.dataRules.Unchecked
		a.ftp.NoteData(c)
	}
}

// findTransfer calls noteTransfer for a connection that is still in the table.
func (a *answers) findTransfer(s *service, id datapath.ID) {
	if controlPort(s.cfg) == 0 {
		return
	}
	if c, ok := a.plane.datapath.Lookup(id); ok {
		a.noteTransfer(s, c)
	}
}
