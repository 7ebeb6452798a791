package spread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"sttcp/cmd/admin"
	"sttcp/proxy/streams/compare"
)

var errNoGateway = errors.New("compare shows the clients' data, so only a gateway may use it")

// Compare returns the latest differences that the gateways of a service have found.
func (b *Backend) Compare(ctx context.Context, service string) (admin.ResponseComparison, error) {
	if b.isWitness() {
		return admin.ResponseComparison{}, errNoGateway
	}
	if !b.isShared(service) {
		return b.own.Compare(ctx, service)
	}
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	s := b.named(service)[0]
	gateways := b.newPeerSet(ctx, b.shardsOf(s))
	own, whyNone := b.own.Compare(ctx, service)
	all := admin.NewResponseComparison(s.Config)
	all.Samples = own.Samples
	for _, r := range gateways.ask(request{Differences: service}) {
		all.Samples = append(all.Samples, r.Samples...)
		whyNone = cmp.Or(whyNone, r.err())
	}
	if gap := gateways.Gap(); gap != nil {
		return all, fmt.Errorf("the responses on some connections are unknown: %w", gap)
	}
	if len(all.Samples) == 0 {
		return all, whyNone
	}
	slices.SortStableFunc(all.Samples, func(a, b compare.DifferenceSample) int { return a.At.Compare(b.At) })
	return all, nil
}

// differences returns this gateway's samples of a service, if the caller may see them.
func (r *responder) differences(ctx context.Context, service string) ([]compare.DifferenceSample, error) {
	if !r.isFromGateway() {
		return nil, errNoGateway
	}
	r.b.log.Info("differences requested", "service", service, "node", r.caller)
	found, err := r.b.own.Compare(ctx, service)
	return found.Samples, err
}
