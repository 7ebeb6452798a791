package backend

import (
	"context"
	"fmt"
	"strings"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/explain"
	"sttcp/configs"
	"sttcp/proxy/capture"
)

// serviceCapture implements admin.Capture.
type serviceCapture struct {
	*capture.Capture
	service     *configs.Service
	checkActive func() error
}

// Compare begins to capture a service's connections.
func (b *Backend) Compare(request admin.CompareRequest) (admin.Capture, error) {
	isChosen, err := request.Clients()
	if err != nil {
		return nil, err
	}
	name := request.Service
	var names []string
	for vip, service := range b.Config.Services() {
		names = append(names, service.Name)
		if service.Name != name {
			continue
		}
		c := &serviceCapture{service: service, checkActive: func() error { return b.checkActive(vip.Name, name) }}
		err := c.checkActive()
		if err == nil {
			c.Capture, err = b.Capture(name, isChosen)
		}
		return c, err
	}
	return nil, fmt.Errorf("unknown service %q; services: %s", name, strings.Join(names, ", "))
}

// checkActive returns an error unless the connections of a service pass this gateway.
func (b *Backend) checkActive(vip, service string) error {
	if b.Cluster == nil {
		return nil
	}
	for _, v := range b.Cluster.VirtualIPs() {
		switch {
		case v.Name != vip || v.Active == b.Config.Node.Name:
		case v.ShardOf != "": // package spread watches the shards
		case v.Active == "":
			return fmt.Errorf("no gateway is active for service %s; sttcp status shows why", service)
		default:
			return fmt.Errorf("this gateway is standby for service %s; run the command on %s, which is active", service, v.Active)
		}
	}
	return nil
}

func (c *serviceCapture) Settings() any { return explain.SettingsOf(c.service) }

func (c *serviceCapture) Next(ctx context.Context) ([]capture.Record, error) {
	if err := c.checkActive(); err != nil {
		return nil, err
	}
	return c.Capture.Next(ctx)
}
