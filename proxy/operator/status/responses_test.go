package status

import (
	"testing"

	"sttcp/proxy/protocol/session"
)

// The first gateway reports no responses.
func TestSumAddsResponses(t *testing.T) {
	counts := session.ResponseCounts{Classes: [...]uint64{1: 3, 4: 1}, Seconds: 40}
	counts.Buckets[1] = 3
	counts.Buckets[len(session.TimeBounds)] = 1
	var views []ServiceView
	for _, r := range []*ResponseCounts{nil, NewResponseCounts(counts), NewResponseCounts(counts)} {
		views = append(views, ServiceView{Service: Service{Responses: r}, Servers: []Server{{Name: "s1", Responses: r}}})
	}
	sum := Sum(newResuming().service.Service, views, 0, nil)
	for _, r := range []*ResponseCounts{sum.Service.Responses, sum.Servers[0].Responses} {
		got := [...]uint64{r.Classes["2xx"], r.Classes["5xx"], r.Within["0.001"], r.Within["0.005"], r.Within["30"], r.Within[AnyTime]}
		if got != [...]uint64{6, 2, 0, 6, 6, 8} || r.Seconds != 80 {
			t.Errorf("the sum is %+v", r)
		}
	}
}
