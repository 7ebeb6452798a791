package observe

import (
	"slices"
	"sync"
	"time"

	"sttcp/proxy/streams/compare"
	"sttcp/proxy/support/clientnet"
)

const maxSamples = 32 // per service

// differenceSamples holds the latest differences of a service. Its methods may be called concurrently.
type differenceSamples struct {
	mu   sync.Mutex
	kept []storedSample // the oldest first
}

type storedSample struct {
	compare.DifferenceSample
	origin clientnet.ID
}

// add keeps a sample. If there is no room, the client network with the most samples loses its oldest sample, so that a busy client does not
// displace the samples of an operator who is running a test.
func (s *differenceSamples) add(sample compare.DifferenceSample, from clientnet.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kept = append(s.kept, storedSample{sample, from})
	if len(s.kept) <= maxSamples {
		return
	}
	counts, most := map[clientnet.ID]int{}, 0
	for _, each := range s.kept {
		counts[each.origin]++
		most = max(most, counts[each.origin])
	}
	oldest := slices.IndexFunc(s.kept, func(each storedSample) bool { return counts[each.origin] == most })
	s.kept = slices.Delete(s.kept, oldest, oldest+1)
}

func (s *differenceSamples) list() (all []compare.DifferenceSample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, each := range s.kept {
		all = append(all, each.DifferenceSample)
	}
	return all
}

// Samples returns the latest differences of the given service, the oldest first.
func (o *Observer) Samples(service uint16) []compare.DifferenceSample {
	return o.services[service].samples.list()
}

// sampleOf describes a difference. The client and the servers are unknown if another connection has reused the slot.
func (o *Observer) sampleOf(p *connProof, difference *compare.Difference) compare.DifferenceSample {
	sample := compare.DifferenceSample{At: time.Now(), Client: "-", Place: difference.Place, Servers: [2]string{"-", "-"}, Text: difference.Text}
	if c, exists := o.kernel.Lookup(p.id); exists {
		sample.Client = c.Client.String()
		for l, leg := range c.Legs {
			sample.Servers[l] = p.service.Latest().ServerOf(leg)
		}
	}
	return sample
}
