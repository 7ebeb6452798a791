package metrics

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/e2e/harness/golden"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/termination/keys"
	"sttcp/takeover/notify"
)

// example returns a status in which each number is different.
func example() admin.Status {
	counts := session.ResponseCounts{Classes: [...]uint64{1, 50, 3, 4, 5}, Seconds: 99.5}
	counts.Buckets[0], counts.Buckets[3], counts.Buckets[len(session.TimeBounds)] = 40, 20, 2
	responses := status.NewResponseCounts(counts)
	return admin.Status{
		Node: "g1", Role: "gateway", Version: "1.2", PID: 1, Started: time.Unix(1, 0), LogLost: 9, Panics: 8,
		Findings: []status.Finding{
			{Kind: status.HostSetting, Text: "one"}, {Kind: status.HostSetting, Text: "another"}, {Kind: status.Frozen, Service: "web"},
		},
		VirtualIPs: []cluster.VirtualIP{
			{Name: "front", Active: "g1", Term: 5, Synced: []string{"g1", "g2"}},
			{Name: "back", Active: "g2", Term: 6, Synced: []string{"g2"}},
		},
		Nodes: []cluster.Node{
			{Name: "g1", Role: "gateway", Alive: true, Version: "1.2", ConfigMatches: true, Self: true, Connected: true},
			{Name: "g2", Role: "gateway", Alive: true, Version: "1.1", Connected: true},
			{Name: "g3", Role: "gateway", Version: "1.1", Connected: true},
			{Name: "w1"},
		},
		Services: []status.Service{{
			Name: "web", VirtualIP: "front", Termination: "tls", Connections: 10, ProtectedConnections: 11, HalfOpen: 13, Queued: 12, Accepted: 14, BytesIn: 1 << 40, BytesOut: 19, DuplicateWrites: 77, Drifts: 78, Turns: order.Counts{Waits: 79, WaitSeconds: 0.5, Timeouts: 80}, Ended: map[string]uint64{"client_closed": 25},
			Refused: map[string]uint64{"denied": 91, "rate_limited": 92},
			Joins:   &status.JoinCounts{Joined: 40, Failed: map[string]uint64{"refused": 41}, Sessions: 42, JournalBytes: 43},
			Resync:  status.ResyncStatus{State: status.ResyncFailed, Failures: 48}, LagLimitSeconds: 2.5,
		}},
		Protection: []status.ServiceProtection{{
			Service: "web", Server: status.Protection{Survives: status.SurvivalNo}, Gateway: status.Protection{Survives: status.SurvivalYes},
		}},
		Workers:      &status.Workers{Restarts: 45, Processes: []status.Worker{{PID: 2, Clients: 46}, {PID: 3, Clients: 1}}},
		Notify:       []notify.Status{{VirtualIP: "front", Role: notify.Active, Succeeded: true, Failures: 47}},
		Certificates: []keys.Validity{{Service: "web", Key: "tls.cert", NotAfter: time.Unix(44, 0)}},
		Servers:      []status.Server{{Service: "web", Name: "s1", Address: "10.9.0.11", State: "up", Since: time.Unix(2, 0), Healthy: true, Legs: 26, Primaries: 27, Responses: responses}},
		Plane:        &datapath.Counters{Packets: 30, Connections: 31, Switches: 32, CopiesLost: 33, EndsLost: 35, StoreUsed: 4096, StoreSize: 8192, Dropped: map[string]uint64{"unknown": 34}},
	}
}

// scraped serves a status and returns the response to a request, without metrics of Go and the process.
func scraped(t *testing.T, status func() admin.Status, path string) (code int, ours string) {
	t.Helper()
	var log bytes.Buffer
	handler := slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})
	s, err := Serve(status, http.NotFoundHandler(), "127.0.0.1:0", nil, slog.New(handler))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := s.Close(); err != nil || log.Len() > 0 {
			t.Errorf("%v; log %q", err, log.String())
		}
	}()
	resp, err := http.Get("http://" + s.addr.String() + path)
	if err != nil {
		t.Fatal(err)
	}
	if !resp.Close {
		t.Error("idle clients can keep Prometheus out")
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "sttcp_") {
			ours += line
		}
	}
	if code = resp.StatusCode; code == http.StatusOK && !strings.Contains(string(text), "process_open_fds") {
		t.Error("the process's own figures are missing")
	}
	return code, ours
}

func TestScrape(t *testing.T) {
	code, got := scraped(t, example, "/metrics")
	if code != http.StatusOK {
		t.Errorf("the status code is %d", code)
	}
	golden.File(t, "testdata/scrape.txt", got)
	if code, _ := scraped(t, example, "/"); code != http.StatusNotFound {
		t.Errorf("another path gives %d", code)
	}
}

// TestOneLegRaisesNoAlert checks the series that the alert SttcpUnprotected reads.
func TestOneLegRaisesNoAlert(t *testing.T) {
	st := example()
	st.Services[0].Protection.Survives = status.SurvivalOneLeg
	if _, got := scraped(t, func() admin.Status { return st }, "/metrics"); strings.Contains(got, "sttcp_service_protected{") {
		t.Errorf("the metrics call a service with one leg protected or unprotected:\n%s", got)
	}
}

// TestWitness checks the metrics of a witness, which has no services.
func TestWitness(t *testing.T) {
	code, got := scraped(t, func() admin.Status { return admin.Status{Node: "w", Role: "witness", Version: "1"} }, "/metrics")
	if want := "sttcp_info{node=\"w\",role=\"witness\",version=\"1\"} 1\nsttcp_log_lines_lost_total 0\nsttcp_panics_total 0\n"; code != http.StatusOK || got != want {
		t.Errorf("%d, %s", code, got)
	}
}

func TestNames(t *testing.T) {
	problems, err := testutil.CollectAndLint(newCollector(example))
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// notExported contains fields of a status that are not numbers, or follow from others.
var notExported = map[string]bool{
	"Node.Role": true, "Node.Version": true, "Node.Self": true, "Server.Address": true, "Server.Since": true,
	"Server.Reason": true, "Service.Unprotected": true, "Service.Unverified": true, "Service.Help": true, "Counters.Services": true,
	"Server.HostName": true, "Service.UnprotectedConnections": true, "VirtualIP.LessEligible": true, "Node.Namesake": true,
	"Counters.Waits":            true,
	"Counters.Refused":          true, // Service.Refused has it
	"Node.Certificates":         true,
	"Node.Link":                 true,
	"VirtualIP.WithoutMajority": true,
	"Service.Protection":        true, // Status.Protection has it
	"Service.AtFormerAddresses": true, // the protection follows from it
	"Service.IsLagLimitRaised":  true, // the limit shows it
	"Server.IsLocal":            true, // the protection follows from it
	"JoinCounts.Differences":    true, // the failed joins count them as response_differs
	"Service.Addresses":         true, "Service.Check": true,
	"Service.FailureCounts": true, "Server.FailureCounts": true, // their fields are checked
	"Server.Incomplete":        true,                          // only in sums of several gateways
	"Service.ProtectionInputs": true,                          // the protection follows from it
	"VirtualIP.ShardOf":        true, "Service.Spreads": true, // only both together change service_active
	"Service.FreezeID": true, "Service.ThawAt": true, "Server.CopyFrom": true, "Server.AdminState": true, "Server.AwaitsCheck": true,
	"Service.Resync":    true, // its fields are checked
	"Service.Turns":     true, // its fields are checked
	"Service.Joins":     true, // its fields are checked
	"Server.Responses":  true, // its fields are checked
	"Service.Responses": true, // the sum of its servers'
}

// TestComplete changes each field of a status and checks that the metrics change.
func TestComplete(t *testing.T) {
	st := example()
	tell := func() string {
		all := prometheus.NewRegistry()
		all.MustRegister(newCollector(func() admin.Status { return st }))
		found, err := all.Gather()
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(found)
	}
	was := tell()
	service, server := &st.Services[0], &st.Servers[0]
	for _, part := range []any{&st.VirtualIPs[0], &st.Nodes[0], service, service.Joins, &service.FailureCounts, &service.Turns, &service.Resync, server, &server.FailureCounts, server.Responses, st.Plane} {
		v := reflect.ValueOf(part).Elem()
		for i := range v.NumField() {
			name := v.Type().Name() + "." + v.Type().Field(i).Name
			if notExported[name] {
				continue
			}
			old := reflect.ValueOf(v.Field(i).Interface())
			v.Field(i).Set(other(t, name, old))
			if tell() == was {
				t.Errorf("%s is in no metric", name)
			}
			v.Field(i).Set(old)
		}
	}
}

// other returns a different value of the same type.
func other(t *testing.T, name string, v reflect.Value) reflect.Value {
	t.Helper()
	out := reflect.New(v.Type()).Elem()
	switch v.Kind() {
	case reflect.String:
		out.SetString(v.String() + "x")
	case reflect.Bool:
		out.SetBool(!v.Bool())
	case reflect.Int, reflect.Int64:
		out.SetInt(v.Int() + 1)
	case reflect.Uint64:
		out.SetUint(v.Uint() + 1)
	case reflect.Float64:
		out.SetFloat(v.Float() + 1)
	case reflect.Slice:
		out = reflect.Append(v, reflect.ValueOf("g9"))
	case reflect.Map:
		out.Set(reflect.ValueOf(map[string]uint64{"another": 1}))
	default:
		t.Fatalf("%s is a %v: say how it is changed", name, v.Kind())
	}
	return out
}

func TestInUse(t *testing.T) {
	s, err := Serve(example, http.NotFoundHandler(), "127.0.0.1:0", nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := Serve(example, http.NotFoundHandler(), s.addr.String(), nil, slog.New(slog.DiscardHandler)); err == nil || !strings.Contains(err.Error(), s.addr.String()) {
		t.Errorf("a port that is taken: %v", err)
	}
}

func TestManyAtATime(t *testing.T) {
	s, err := Serve(example, http.NotFoundHandler(), "127.0.0.1:0", nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var all sync.WaitGroup
	for range maxScrapes {
		all.Go(func() {
			for range 20 {
				resp, err := http.Get("http://" + s.addr.String() + "/metrics")
				if err != nil {
					t.Error(err)
					return
				}
				if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK {
					t.Error(resp.Status, err)
				}
				resp.Body.Close()
			}
		})
	}
	all.Wait()
}

// resetConnection is the response to a client that has reset its connection.
type resetConnection struct{ http.ResponseWriter }

func (resetConnection) Write([]byte) (int, error) { return 0, syscall.ECONNRESET }

// Anybody may scrape, so an aborted scrape must not push the real events out of `sttcp events`.
func TestAbortedScrapeIsNoEvent(t *testing.T) {
	var log bytes.Buffer
	s, err := Serve(example, http.NotFoundHandler(), "127.0.0.1:0", nil, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.http.Handler.ServeHTTP(resetConnection{httptest.NewRecorder()}, httptest.NewRequest("GET", "/metrics", nil))
	if log.Len() > 0 {
		t.Errorf("the log has %d lines", strings.Count(log.String(), "\n"))
	}
}
