package ftp

import (
	"slices"

	"sttcp/configs"
)

const (
	// Each service with FTP gets a range of dataPorts ports of its virtual IP for data connections. It is
	// the first range from firstDataPort on that no service uses.
	firstDataPort = 30000
	dataPorts     = 1000
)

// Ports are the ports of a service for FTP. The zero value means that the service does not use FTP.
type Ports struct {
	Control uint16
	Data    configs.PortRange
}

// IsUsed reports whether the service uses FTP.
func (p Ports) IsUsed() bool { return p.Control != 0 }

// IsData reports whether a port belongs to the range for data connections.
func (p Ports) IsData(port uint16) bool { return p.IsUsed() && p.Data.Contains(port) }

// PortsOf returns the ports of one of cfg's services. It returns the zero value if the service does not use FTP, or if
// no range is free.
func PortsOf(s *configs.Service, cfg *configs.Config) Ports {
	control := s.FTPPort()
	if control == 0 {
		return Ports{}
	}
	for first := firstDataPort; first+dataPorts <= 1<<16; first += dataPorts {
		data := configs.PortRange{First: uint16(first), Last: uint16(first + dataPorts - 1)}
		if isFree(data, cfg) {
			return Ports{Control: control, Data: data}
		}
	}
	return Ports{}
}

// isFree reports whether no service uses a port of a range.
func isFree(ports configs.PortRange, cfg *configs.Config) bool {
	for _, s := range cfg.Services() {
		if slices.ContainsFunc(s.Ports, ports.Overlaps) {
			return false
		}
	}
	return true
}
