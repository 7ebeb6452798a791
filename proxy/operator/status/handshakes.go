package status

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/dataplane/route"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

const (
	// unansweredAfter is how long a client may wait for a SYN-ACK without a finding.
	unansweredAfter = 2 * time.Second
	// maxLookups limits the clients whose routes Handshakes looks up, because a SYN flood produces many.
	maxLookups = 16
)

// Handshakes returns the reasons why clients are waiting for a SYN-ACK. It may ask the kernel for routes.
func Handshakes(connections *inventory.Inventory) (out []Finding) {
	unanswered, sources := map[uint16]int{}, map[uint16]netip.Addr{} // by the ID of the service
	var answered []netip.Addr                                        // clients that have not replied to a server's SYN-ACK
	connections.CountByClass(func(c conn.Conn, n int) {
		switch {
		case c.State != conn.StateOpening || c.Age <= unansweredAfter || len(c.Legs) == 0:
		case !slices.ContainsFunc(c.Legs, func(leg conn.Leg) bool { return leg.Sent != 0 }):
			unanswered[c.Service] += n
			sources[c.Service] = c.Legs[0].Source.Addr()
		case len(answered) < maxLookups:
			answered = append(answered, c.Client.Addr())
		}
	})
	for _, client := range answered {
		if why := route.WhyUnreachable(client); why != "" {
			out = append(out, Finding{Kind: ClientUnreachable, Text: why})
			break
		}
	}
	for _, s := range connections.Services {
		if n := unanswered[s.ID]; n > 0 {
			out = append(out, Finding{Kind: Unanswered, Service: s.Name, Text: describeUnanswered(s.Service, n, sources[s.ID])})
		}
	}
	return out
}

// describeUnanswered returns the finding's text for n connections that a service's servers have not answered.
func describeUnanswered(s *catalog.Service, n int, source netip.Addr) string {
	problem := fmt.Sprintf("service %s: servers have not answered %d new connections", s.Name, n)
	if s.Config.Source == configs.SourceClient {
		return problem + ". Their replies must return through this gateway. With `source: client` the servers' route to the " +
			"clients must go through it; clients in the servers' own network need `source: vip`"
	}
	return fmt.Sprintf("%s from %s. If they are running, their firewall must accept this address, their route to it must lead to this "+
		"gateway, and they must not have the address themselves (LVS needed it on lo)", problem, source)
}
