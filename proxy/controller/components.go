package controller

import "sttcp/proxy/dataplane/datapath"

// dataplaneComponents combines the data plane's components into one value, which tests replace with a single fake.
type dataplaneComponents struct {
	*datapath.Datapath
	*datapath.Network
	*datapath.ServiceTable
	*datapath.RuntimeSettings
	*datapath.ServerTable
	*datapath.RecheckQueue
	*datapath.ConnReader
	*datapath.CommandSender
	*datapath.EventReader
	*datapath.PayloadStore
	*datapath.CounterReader
	*datapath.Housekeeping
	*datapath.Heartbeater
	*datapath.ShardRoles
}

func componentsOf(d *datapath.Datapath) *dataplaneComponents {
	return &dataplaneComponents{
		d, d.Network, d.Services, d.RuntimeSettings, d.Servers, d.Rechecks, d.Queries, d.Commands, d.EventReader, d.Store, d.CounterReader, d.Housekeeping,
		d.Heartbeater, d.Roles,
	}
}

func (c *dataplaneComponents) Replication() *datapath.ConnTableSync { return c.Datapath.Replication }
