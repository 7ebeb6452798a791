package spread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/explain"
	"sttcp/configs"
	"sttcp/proxy/capture"
)

var errNoGateway = errors.New("compare shows the clients' data, so only a gateway may use it")

// comparison implements admin.Capture with the captures of all gateways of a service.
type comparison struct {
	request  admin.CompareRequest
	service  *configs.Service
	own      admin.Capture // nil if this gateway has no shard of the service
	gateways *party
	hangUp   func()
}

// Compare begins to capture a service's connections on all its gateways.
func (b *Backend) Compare(q admin.CompareRequest) (admin.Capture, error) {
	if b.isWitness() {
		return nil, errNoGateway
	}
	if !b.isShared(q.Service) {
		return b.own.Compare(q)
	}
	s := b.named(q.Service)[0]
	ctx, hangUp := context.WithCancel(b.running)
	c := &comparison{request: q, service: s.Config, gateways: b.newParty(ctx, b.shardsOf(s)), hangUp: hangUp}
	if slices.ContainsFunc(c.gateways.shards, func(shard string) bool { return c.gateways.holders[shard] == b.self }) {
		own, err := b.own.Compare(q)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		c.own = own
	}
	if err := c.check(c.gateways.ask(request{Compare: &q})); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// check returns an error unless all gateways capture.
func (c *comparison) check(responses []response) error {
	for _, r := range responses {
		if err := r.err(); err != nil {
			return fmt.Errorf("gateway %s: %w", r.gateway, err)
		}
	}
	if gap := c.gateways.Gap(); gap != nil {
		return fmt.Errorf("the responses of some connections are unknown: %w", gap)
	}
	return nil
}

func (c *comparison) Settings() any { return explain.SettingsOf(c.service) }

// gatewayShift puts a gateway's number into the highest byte of capture.Record.Conn. Each gateway numbers its captured
// connections from 1, so the numbers would otherwise collide.
const gatewayShift = 56

func (c *comparison) Next(ctx context.Context) (records []capture.Record, err error) {
	var reading sync.WaitGroup
	if c.own != nil {
		reading.Go(func() { records, err = c.own.Next(ctx) })
	}
	responses := c.gateways.ask(request{Compare: &c.request})
	reading.Wait()
	for _, r := range responses {
		number := uint64(1 + slices.Index(c.gateways.peers, c.gateways.peer(r.gateway)))
		for _, record := range r.Records {
			record.Conn |= number << gatewayShift
			records = append(records, record)
		}
	}
	return records, cmp.Or(context.Cause(ctx), err, c.check(responses))
}

func (c *comparison) Close() error {
	c.hangUp()
	if c.own == nil {
		return nil
	}
	return c.own.Close()
}

// compare begins the caller's capture, or returns its next records.
func (r *responder) compare(ctx context.Context, q admin.CompareRequest) ([]capture.Record, error) {
	if r.capture != nil {
		return r.capture.Next(ctx)
	}
	if r.b.node(r.caller).Role != string(configs.RoleGateway) {
		return nil, errNoGateway
	}
	running, err := r.b.own.Compare(q)
	if err == nil {
		r.capture = running
		r.b.log.Info("comparison began", "service", q.Service, "node", r.caller)
	}
	return nil, err
}
