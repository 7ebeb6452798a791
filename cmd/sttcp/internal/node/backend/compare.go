package backend

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"sttcp/cmd/admin"
)

// Compare returns the latest differences that this gateway has found in a service's responses.
func (b *Backend) Compare(_ context.Context, name string) (found admin.ResponseComparison, err error) {
	var names []string
	for vip, service := range b.Config.Services() {
		names = append(names, service.Name)
		if service.Name != name {
			continue
		}
		if err := b.checkActive(vip.Name, name); err != nil {
			return found, err
		}
		found = admin.NewResponseComparison(service)
		found.Samples, err = b.Samples(name)
		return found, err
	}
	return found, fmt.Errorf("unknown service %q; services: %s", name, cmp.Or(strings.Join(names, ", "), "none"))
}

// checkActive returns an error unless the connections of a service pass through this gateway.
func (b *Backend) checkActive(vip, service string) error {
	if b.Cluster == nil {
		return nil
	}
	for _, v := range b.Cluster.VirtualIPs() {
		switch {
		case v.Name != vip || v.Active == b.Config.Node.Name:
		case v.ShardOf != "": // package spread asks the shards' gateways
		case v.Active == "":
			return fmt.Errorf("no gateway is active for service %s; sttcp status shows why", service)
		default:
			return fmt.Errorf("this gateway is a standby for service %s; run the command on %s, which is active", service, v.Active)
		}
	}
	return nil
}
