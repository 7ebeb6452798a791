package page

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/logsum"
)

// node is a StatusSource with a million connections, of which every hundredth is unprotected.
type node struct {
	statuses, connections int // how many it has given out
}

func (n *node) Status() admin.Status {
	n.statuses++
	return admin.Status{Node: "g1", Services: []status.Service{{Name: "web", Connections: 1e6}}}
}

func (n *node) Connections(yield func(status.Connection) bool) {
	for id := range uint64(1e6) {
		if n.connections++; !yield(status.Connection{ID: id, Protected: id%100 != 99}) {
			return
		}
	}
}

func request(p *Page, method, host, path string) *httptest.ResponseRecorder {
	response, r := httptest.NewRecorder(), httptest.NewRequest(method, path, nil)
	r.Host = host
	p.ServeHTTP(response, r)
	return response
}

func snapshotOf(t *testing.T, p *Page) (s statusJSON) {
	t.Helper()
	if err := json.Unmarshal(request(p, "GET", "localhost", "/status.json").Body.Bytes(), &s); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRequests(t *testing.T) {
	p := New(&node{}, events.NewBuffer())
	for _, c := range []struct {
		method, host, path string
		want               int
	}{
		{"GET", "127.0.0.1:9780", "/", http.StatusOK},
		{"GET", "[::1]:9780", "/page.js", http.StatusOK},
		{"GET", "[fd09::1]", "/page.css", http.StatusOK},
		{"GET", "localhost:8000", "/status.json", http.StatusOK},
		{"GET", "localhost", "/page.go", http.StatusNotFound},
		{"POST", "localhost", "/status.json", http.StatusMethodNotAllowed},
		{"GET", "example.org:9780", "/status.json", http.StatusMisdirectedRequest},
		{"GET", "127.0.0.1.example.org", "/status.json", http.StatusMisdirectedRequest},
		{"GET", "localhost.example.org", "/", http.StatusMisdirectedRequest},
	} {
		response := request(p, c.method, c.host, c.path)
		if response.Code != c.want || response.Header().Get("Content-Security-Policy") != policy {
			t.Errorf("%+v: status %d, headers %v", c, response.Code, response.Header())
		}
	}
}

func TestViewersShareACheapSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{}
		p := New(n, events.NewBuffer())
		snapshotOf(t, p)
		listed := snapshotOf(t, p).Connections
		if n.statuses != 1 || n.connections != maxExamined {
			t.Errorf("two viewers cost %+v", n)
		}
		firstProtected := slices.IndexFunc(listed, func(c status.Connection) bool { return c.Protected })
		if len(listed) != maxListed || firstProtected != maxExamined/100 {
			t.Errorf("%d connections are listed, and %d unprotected ones lead", len(listed), firstProtected)
		}
		time.Sleep(shortestRest)
		if snapshotOf(t, p); n.statuses != 2 {
			t.Error("the snapshot does not expire")
		}
	})
}

// slowViewer reads nothing until its channel is closed.
type slowViewer struct {
	*httptest.ResponseRecorder
	reads chan struct{}
}

func (v slowViewer) Write(p []byte) (int, error) {
	<-v.reads
	return len(p), nil
}

func TestSlowViewersAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, reads := New(&node{}, events.NewBuffer()), make(chan struct{})
		var viewers sync.WaitGroup
		for range maxRequests {
			viewers.Go(func() {
				p.ServeHTTP(slowViewer{httptest.NewRecorder(), reads}, httptest.NewRequest("GET", "http://localhost/status.json", nil))
			})
		}
		synctest.Wait()
		during := request(p, "GET", "localhost", "/").Code
		close(reads)
		viewers.Wait()
		if after := request(p, "GET", "localhost", "/").Code; during != http.StatusServiceUnavailable || after != http.StatusOK {
			t.Errorf("status %d at the limit, and %d afterwards", during, after)
		}
	})
}

func TestTimeline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buffer := events.NewBuffer()
		log, p := slog.New(buffer.Handler()), New(&node{}, buffer)
		failOver := func(service string, n int) {
			log.Warn(logsum.Failovers.Message, "service", service, "from", "s1", "to", "s2", "connections", n, "other", "secret")
		}
		failOver("web", 12)
		log.Warn(status.LogServerState, "service", "web", "server", "s1", "to", "down", "reason", "$other")
		log.Error("the notify command has failed", "output", "secret")
		failOver("api", 3)
		time.Sleep(gatherFor)
		failOver("shop", 1)
		log.Info(status.LogServerState, "service", "web", "server", "s1", "to", "up")
		log.Info(cluster.LogActiveChanged, "virtual_ip", "front", "to", "")

		var got []eventText
		for _, e := range snapshotOf(t, p).Timeline {
			got = append(got, e.eventText)
		}
		want := []eventText{
			{warning, "No active gateway is known", "virtual IP front"},
			{good, "s1 is up", "web"},
			{good, "1 connection failed over", "shop: from s1 to s2"},
			{warning, "s1 is down", "web: $other"},
			{good, "15 connections failed over", "api, web: from s1 to s2"},
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if strings.Contains(string(p.encoded), "secret") {
			t.Errorf("the page shows too much: %s", p.encoded)
		}

		for range 2 * maxEntries {
			failOver("web", 1)
		}
		if n := len(p.timeline.update()); n != maxEntries {
			t.Errorf("the time line has %d entries", n)
		}
	})
}
