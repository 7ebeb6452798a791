package status

import (
	"slices"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/types/conn"
)

// findAtFormerAddresses returns, by service ID, the connections to an address that a configuration change has removed from their service,
// such as the host's own address. No other gateway can take these connections over. It walks the whole table, but only needs to run once,
// because no new connection to such an address can be opened.
func (r *Reporter) findAtFormerAddresses() map[uint16][]conn.ID {
	found := map[uint16][]conn.ID{}
	if !r.reporterInputs.HasCluster {
		return found
	}
	err := r.reporterInputs.InTable(r.reporterInputs.States()).Each(func(c inventory.Connection) {
		if s := c.Service; !s.Config.HasTermination() && !slices.Contains(s.Destinations, c.Destination.Addr()) {
			found[s.ID] = append(found[s.ID], c.ID)
		}
	})
	if err != nil {
		r.reporterInputs.Log.Error("cannot list connections", "error", err)
	}
	return found
}

// countAtFormerAddresses returns the value of Service.AtFormerAddresses.
func (r *Reporter) countAtFormerAddresses(service uint16) (open int) {
	for _, id := range r.atFormerAddresses()[service] {
		if r.reporterInputs.IsOpen(id) {
			open++
		}
	}
	return open
}
