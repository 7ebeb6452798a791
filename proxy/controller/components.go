package controller

import "sttcp/proxy/dataplane/datapath"

// components joins the data plane's components into a kernel, for which tests have a single fake.
type components struct {
	*datapath.Datapath
	*datapath.Network
	*datapath.ServiceBook
	*datapath.Switches
	*datapath.Servers
	*datapath.RecheckQueue
	*datapath.Queries
	*datapath.Commands
	*datapath.EventReader
	*datapath.Store
	*datapath.Meters
	*datapath.Upkeep
	*datapath.Pulse
	*datapath.Roles
}

func componentsOf(d *datapath.Datapath) *components {
	return &components{
		d, d.Network, d.Services, d.Switches, d.Servers, d.Rechecks, d.Queries, d.Commands, d.EventReader, d.Store, d.Meters, d.Upkeep,
		d.Pulse, d.Roles,
	}
}

func (c *components) Replication() *datapath.Replication { return c.Datapath.Replication }
