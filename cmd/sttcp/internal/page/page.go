// Package page serves the status page: a few embedded files, and status.json, which the page's script polls.
//
// The page is read-only and has no authentication. So that nothing private leaks by accident, it publishes only the fields
// that snapshot lists, and the events that timeline.go lists.
package page

import (
	"embed"
	"encoding/json"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
	"sttcp/proxy/operator/status"
)

//go:embed static
var static embed.FS

// StatusSource is the node that the page shows. admin.Backend has these methods.
type StatusSource interface {
	Status() admin.Status
	Connections(yield func(status.Connection) bool)
}

// maxRequests limits the number of concurrent requests; others get status 503.
const maxRequests = 32

// All viewers share a cached snapshot, so that they cannot keep a large gateway busy. The snapshot stays valid for restFactor
// times as long as it took to build, within these limits.
const (
	shortestRest = 200 * time.Millisecond
	longestRest  = 500 * time.Millisecond
	restFactor   = 5
)

// policy is the Content-Security-Policy. The page may load only its own files, and scripts cannot turn text into markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Page is the handler of the status page.
type Page struct {
	source   StatusSource
	routes   *http.ServeMux
	requests chan struct{} // has an element for each request in progress

	mu       sync.Mutex
	timeline timeline
	encoded  []byte // the last snapshot
	expires  time.Time
}

// New returns the page of a node. It calls source only while somebody views the page.
func New(source StatusSource, log *events.Buffer) *Page {
	p := &Page{source: source, routes: http.NewServeMux(), requests: make(chan struct{}, maxRequests), timeline: timeline{log: log}}
	files, _ := fs.Sub(static, "static") // it fails only for an invalid name
	p.routes.Handle("GET /", http.FileServerFS(files))
	p.routes.HandleFunc("GET /status.json", p.serveSnapshot)
	return p
}

// ServeHTTP implements http.Handler.
func (p *Page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", policy)
	w.Header().Set("Cross-Origin-Resource-Policy", "same-origin")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	if !isDirect(r.Host) {
		const text = "Open the status page using an IP address or localhost. A proxy must send one of these in the Host header."
		http.Error(w, text, http.StatusMisdirectedRequest)
		return
	}
	select {
	case p.requests <- struct{}{}:
		defer func() { <-p.requests }()
		p.routes.ServeHTTP(w, r)
	default:
		http.Error(w, "Too many requests to the status page.", http.StatusServiceUnavailable)
	}
}

// isDirect reports whether a Host header is an IP address or localhost. Other names are refused to prevent DNS rebinding, in
// which an attacker's web site points its own name at this address, and reads the page through an operator's browser.
func isDirect(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err == nil || strings.EqualFold(host, "localhost")
}

func (p *Page) serveSnapshot(w http.ResponseWriter, _ *http.Request) {
	encoded, err := p.current()
	if err != nil {
		http.Error(w, "encode the status: "+err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(encoded) // fails only if the viewer has disconnected
}

// current returns the shared snapshot as JSON. It makes a new one if the last one has expired.
func (p *Page) current() ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	began := time.Now()
	if began.Before(p.expires) {
		return p.encoded, nil
	}
	encoded, err := json.Marshal(newSnapshot(p.source, p.timeline.update()))
	if err != nil {
		return nil, err
	}
	rest := min(max(restFactor*time.Since(began), shortestRest), longestRest)
	p.encoded = encoded
	p.expires = time.Now().Add(rest)
	return encoded, nil
}
