package controller

import (
	"fmt"
	"slices"

	"sttcp/proxy/plane/trace"
)

// PlanTrace translates the names of a service and a server (NAME or SERVICE/NAME) for the flight recorder. An empty name
// selects all.
func (c *Controller) PlanTrace(service, server string) (trace.Plan, error) {
	names := trace.Names{Services: map[uint16]string{}, Servers: map[uint16]string{}}
	var selection trace.Selection
	for _, s := range c.catalog() {
		if service != "" && service != s.Name {
			continue
		}
		for _, id := range s.IDs() {
			names.Services[id] = s.Name
		}
		if service != "" {
			selection.Services = s.IDs()
		}
		latest := s.Latest()
		for _, each := range slices.Concat(latest.Former, latest.Servers) {
			names.Servers[each.ID] = each.Name
			if server != "" && (server == each.Name || server == s.Name+"/"+each.Name) {
				selection.Servers = append(selection.Servers, each.ID)
			}
		}
	}
	if service != "" && selection.Services == nil {
		return trace.Plan{}, fmt.Errorf("unknown service %q; sttcp status lists the services", service)
	}
	if server != "" && selection.Servers == nil {
		return trace.Plan{}, fmt.Errorf("unknown server %q; sttcp servers lists the servers", server)
	}
	return trace.Plan{Host: trace.HostID(), Dir: c.cfg.Node.BPFDir, Names: names, Selection: selection}, nil
}
