package status

import (
	"math/rand/v2"
	"slices"
	"testing"

	"sttcp/proxy/dataplane/datapath"
)

// playSeconds gives a server the waits of each second, and returns after which seconds the server was slow.
func playSeconds(seconds []datapath.GateWaitCounters) (isSlow []bool) {
	var w SlowServerMonitor
	var total datapath.GateWaitCounters
	for _, second := range seconds {
		total.Responses += second.Responses
		total.Behind += second.Behind
		total.Ahead += second.Ahead
		w.Update(map[uint16]datapath.GateWaitCounters{0: total})
		isSlow = append(isSlow, w.servers[0].isSlow())
	}
	return isSlow
}

func TestSlowServer(t *testing.T) {
	during := func(seconds int, responses, behind, ahead uint64) []datapath.GateWaitCounters {
		return slices.Repeat([]datapath.GateWaitCounters{{Responses: responses, Behind: behind, Ahead: ahead}}, seconds)
	}
	calm, slow, pause := during(10, 8, 0, 0), during(6, 8, 8, 0), during(2, 1000, 1000, 0)
	for name, tt := range map[string]struct {
		seconds []datapath.GateWaitCounters
		want    bool
	}{
		"each response is late":         {slow, true},
		"a tenth is late":               {during(6, 1000, 100, 1), true},
		"a request every two seconds":   {slices.Repeat([]datapath.GateWaitCounters{{}, {Responses: 1, Behind: 1}}, 20), true},
		"the other server was slow":     {slices.Concat(during(600, 8, 0, 8), during(60, 8, 8, 0)), true},
		"it has recovered":              {slices.Concat(slow, calm), false},
		"the clients have left":         {slices.Concat(slow, during(10, 0, 0, 0)), false},
		"rare waits":                    {during(60, 1000, 5, 0), false},
		"both are often late":           {during(60, 100, 40, 20), false},
		"one pause":                     {slices.Concat(calm, pause), false},
		"one pause among waits in turn": {slices.Concat(during(9, 2, 0, 1), during(9, 2, 1, 0), pause), false},
	} {
		if got := playSeconds(tt.seconds); got[len(got)-1] != tt.want {
			t.Errorf("%s: slow is %t", name, !tt.want)
		}
	}
}

// For a day, a random one of two equal servers is late in each second.
func TestEqualServersAreNotSlow(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	day := make([]datapath.GateWaitCounters, 24*60*60)
	for i := range day {
		behind := random.Uint64N(2)
		day[i] = datapath.GateWaitCounters{Responses: 1, Behind: behind, Ahead: 1 - behind}
	}
	if second := slices.Index(playSeconds(day), true); second >= 0 {
		t.Errorf("the server is slow in second %d", second)
	}
}
