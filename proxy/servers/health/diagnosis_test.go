package health

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// fixture is a Monitor of one server, with Rise and Fall 2, that gets the results of checks from a script.
type fixture struct {
	*Monitor
	isStandby, isReachedElsewhere bool
	reported                      []string
}

func newFixture(cfg configs.Service, provenance catalog.ServerNovelty, hasCluster bool) *fixture {
	b := &fixture{}
	cfg.Ports, cfg.Health.Rise, cfg.Health.Fall = []configs.PortRange{{First: 80, Last: 80}}, 2, 2
	b.Monitor = NewMonitor(&catalog.Service{Config: &cfg, Servers: []catalog.Server{{Check: true, Novelty: provenance}}}, MonitorFuncs{
		Report: b.record, HasCluster: hasCluster,
		IsStandby: func() bool { return b.isStandby }, IsReachedElsewhere: func(int) bool { return b.isReachedElsewhere },
	})
	return b
}

func (f *fixture) record(event servers.Event) {
	switch h, isHealth := event.(servers.HealthChanged); {
	case !isHealth:
	case h.Up:
		f.reported = append(f.reported, "UP")
	case h.DropsLegs:
		f.reported = append(f.reported, "SHUTDOWN")
	case h.Declines:
		f.reported = append(f.reported, "NO")
	default:
		f.reported = append(f.reported, "DOWN")
	}
}

// play carries out the words of a script, and returns them with what the Monitor has reported after each. A result with
// "own-" is that of a check from the host's own address.
func (f *fixture) play(script string) string {
	results := map[string]error{
		"pass": nil, "silent": os.ErrDeadlineExceeded, "refused": unix.ECONNREFUSED, "wrong": fmt.Errorf("%w: 503", errWrongResponse),
	}
	for word := range strings.FieldsSeq(script) {
		if word == strings.ToUpper(word) {
			continue
		}
		f.reported = append(f.reported, word)
		switch result, isOwn := strings.CutPrefix(word, "own-"); {
		case word == "was-up", word == "was-down":
			f.Inherit(servers.HealthChanged{Up: word == "was-up"})
		case word == "standby":
			f.isStandby = true
		case word == "up-elsewhere":
			f.SetUpElsewhere(0, true)
		case word == "takeover":
			f.isStandby = false
			f.TakeOver()
		case word == "reached-elsewhere", word == "reached-nowhere":
			f.isReachedElsewhere = word == "reached-elsewhere"
		case word == "ask":
			_, isSure := f.Diagnosis(0)
			f.reported = append(f.reported, strings.ToUpper(fmt.Sprintf("sure=%t,unreached=%t", isSure, f.IsUnreached(0))))
		case isOwn:
			f.countReach(Result{Err: results[result], IsRegular: true})
		default:
			f.report(Result{Err: results[result], IsRegular: true, Began: time.Now()})
		}
	}
	return strings.Join(f.reported, " ")
}

// TestFindings plays scripts whose words in upper case are what the Monitor must report.
func TestDiagnosis(t *testing.T) {
	var plain configs.Service
	stateful := configs.Service{Stateful: true}
	otherPort := configs.Service{Health: configs.Health{Port: 8008}}
	advisory := configs.Service{Health: configs.Health{IsAdvisory: true}}
	shutdown := configs.Service{OnMarkedDown: configs.MarkedDownShutdown}
	for _, tt := range []struct {
		name       string
		cfg        configs.Service
		provenance catalog.ServerNovelty
		hasCluster bool
		script     string
	}{
		{"the first check decides", plain, catalog.Fresh, false, "was-up wrong NO pass pass UP"},
		{"but not for a stateful server", stateful, catalog.Fresh, false, "was-up silent silent DOWN"},
		{"down before a stop", plain, catalog.Fresh, false, "was-down pass UP"},
		{"down before a reload", plain, catalog.Kept, false, "was-down pass pass UP"},
		{"up before a reload", plain, catalog.Kept, false, "was-up refused refused DOWN"},
		{"added", plain, catalog.Added, false, "was-down silent DOWN pass UP"},
		{"an advisory check refuses no client", advisory, catalog.Fresh, false, "wrong DOWN"},
		{"closed health port", otherPort, catalog.Fresh, false, "silent DOWN refused NO"},
		{"what a standby is sure of", plain, catalog.Fresh, true, "standby ask SURE=FALSE,UNREACHED=FALSE pass UP " +
			"ask SURE=TRUE,UNREACHED=FALSE silent ask SURE=FALSE,UNREACHED=FALSE silent DOWN ask SURE=TRUE,UNREACHED=TRUE"},
		{"only the own address counts for the election", plain, catalog.Fresh, true, "silent DOWN silent DOWN " +
			"ask SURE=TRUE,UNREACHED=FALSE own-silent own-silent pass pass UP ask SURE=TRUE,UNREACHED=TRUE"},
		{"down everywhere", plain, catalog.Fresh, true, "standby wrong NO takeover pass pass UP"},
		{"down only at the standby", plain, catalog.Fresh, true, "standby up-elsewhere wrong NO takeover pass UP"},
		{"shutdown", shutdown, catalog.Kept, false, "was-up silent silent SHUTDOWN pass pass UP"},
		{"no shutdown by a standby's checks", shutdown, catalog.Fresh, true,
			"standby up-elsewhere silent DOWN silent DOWN takeover silent DOWN silent SHUTDOWN"},
		{"no shutdown for this gateway's fault", shutdown, catalog.Fresh, true,
			"silent DOWN own-silent own-silent reached-elsewhere silent DOWN reached-nowhere silent SHUTDOWN"},
	} {
		if got := newFixture(tt.cfg, tt.provenance, tt.hasCluster).play(tt.script); got != tt.script {
			t.Errorf("%s:\n got %s\nwant %s", tt.name, got, tt.script)
		}
	}
}

// TestConfirmed checks that only a new check that agrees with a server's state confirms it.
func TestConfirmed(t *testing.T) {
	b := newFixture(configs.Service{}, catalog.Fresh, false)
	since := time.Now()
	for _, r := range []Result{{Began: since.Add(-time.Second)}, {Began: since, Err: unix.ECONNREFUSED}} {
		if b.report(r); b.IsConfirmed(0, since) {
			t.Errorf("%+v confirms the state", r)
		}
	}
	if b.report(Result{Began: since}); !b.IsConfirmed(0, since) {
		t.Error("the state is not confirmed")
	}
}

// A stateful server that accepts no check has lag.limit if it answers on its legs.
func TestUnacceptedChecks(t *testing.T) {
	const timeout = 1200 * ms
	for hasResponded, want := range map[bool]time.Duration{false: 2 * timeout, true: 10 * timeout} {
		synctest.Test(t, func(t *testing.T) {
			b := newFixture(configs.Service{Stateful: true, Lag: configs.LagLimits{Limit: 10 * time.Second}}, catalog.Kept, false)
			b.monitorFuncs.HasSeenPacket = func(int, time.Time) bool { return hasResponded }
			b.Inherit(servers.HealthChanged{Up: true})
			start := time.Now()
			for !b.IsDown(0) && time.Since(start) < time.Minute {
				r := Result{Began: time.Now(), IsRegular: true, Err: &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}}
				time.Sleep(timeout)
				b.report(r)
			}
			if got := time.Since(start); got != want {
				t.Errorf("heard %t: down after %v, want %v", hasResponded, got, want)
			}
		})
	}
}

// TestExcuses plays checks of two servers, a second apart. A "late" check has begun before the previous one, and is silent.
func TestExcuses(t *testing.T) {
	silence := &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	results := map[string]error{"silent": silence, "late": silence, "refused": unix.ECONNREFUSED}
	const outage = "a:silent b:silent a:silent b:silent "
	for _, tt := range []struct {
		name, script          string
		hasCluster, isExcused bool // the excuse is that of server a
	}{
		{"one server dies", "a:silent b:pass a:silent", false, false},
		{"an outage begins", "a:silent b:silent a:silent", false, true},
		{"a refusal is an answer", "a:refused b:silent a:refused", false, false},
		{"a short outage", "a:silent b:silent b:pass a:late", false, true},
		{"a check from the outage", outage + "b:pass b:pass a:late", false, true},
		{"an ARP request from the outage", outage + "b:pass b:pass a:silent", false, true},
		{"a check after the outage", outage + "b:pass b:pass a:silent a:silent", false, false},
		{"the replies go to another gateway", "a:silent a:silent", true, true},
		{"for longer than lag.limit", "a:silent a:silent a:silent a:silent", true, false},
		{"one server of a cluster dies", "a:silent own:silent a:silent", true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := &configs.Service{
				Ports: []configs.PortRange{{First: 80, Last: 80}}, Health: configs.Health{Rise: 2, Fall: 2}, Lag: configs.LagLimits{Limit: 3 * time.Second},
			}
			m := NewMonitor(&catalog.Service{Config: cfg, Servers: make([]catalog.Server, 2)}, MonitorFuncs{
				Report: func(servers.Event) {}, IsStandby: func() bool { return false }, HasCluster: tt.hasCluster,
			})
			for word := range strings.FieldsSeq("a:pass b:pass " + tt.script) {
				time.Sleep(time.Second)
				who, result, _ := strings.Cut(word, ":")
				r := Result{Server: strings.Count(who, "b"), Began: time.Now(), Err: results[result], IsRegular: true}
				if result == "late" {
					r.Began = r.Began.Add(-1500 * ms)
				}
				if who == "own" {
					m.countReach(r)
				} else {
					m.report(r)
				}
			}
			if got, _ := m.Diagnosis(0); got.Up || got.IsExcused != tt.isExcused {
				t.Errorf("%s: %+v", tt.name, got)
			}
		})
	}
}
