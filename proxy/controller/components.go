package controller

import "sttcp/proxy/dataplane/datapath"

// components joins the data plane's components into a kernel, for which tests have a single fake.
type components struct {
	*datapath.Datapath
	*datapath.Network
	*datapath.ServiceTable
	*datapath.RuntimeSettings
	*datapath.ServerTable
	*datapath.RecheckQueue
	*datapath.ConnReader
	*datapath.CommandSender
	*datapath.EventReader
	*datapath.Store
	*datapath.CounterReader
	*datapath.Housekeeping
	*datapath.Heartbeater
	*datapath.ShardRoles
}

func componentsOf(d *datapath.Datapath) *components {
	return &components{
		d, d.Network, d.Services, d.RuntimeSettings, d.Servers, d.Rechecks, d.Queries, d.Commands, d.EventReader, d.Store, d.CounterReader, d.Housekeeping,
		d.Heartbeater, d.Roles,
	}
}

func (c *components) Replication() *datapath.Replication { return c.Datapath.Replication }
