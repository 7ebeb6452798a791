package metrics

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"sttcp/cmd/admin"
	"sttcp/takeover/listen"
)

// collector requests the status once for each scrape.
type collector struct {
	status   func() admin.Status
	families []metricFamily
	descs    []*prometheus.Desc // in the order of families
}

func newCollector(status func() admin.Status) *collector {
	c := &collector{status: status, families: families()}
	for _, f := range c.families {
		c.descs = append(c.descs, f.desc())
	}
	return c
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		out <- d
	}
	out <- responseTimes.desc()
}

// Collect implements prometheus.Collector. An invalid metric fails the scrape, instead of panicking.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	st := c.status()
	for i, f := range c.families {
		f.each(&st, func(value float64, labels ...string) {
			m, err := prometheus.NewConstMetric(c.descs[i], f.kind, value, labels...)
			if err != nil {
				m = prometheus.NewInvalidMetric(c.descs[i], err)
			}
			out <- m
		})
	}
	collectResponseTimes(&st, out)
}

// Server serves /metrics and the status page.
type Server struct {
	http *http.Server
	addr net.Addr
	done chan struct{} // closed when the server has stopped accepting connections
}

// maxScrapes limits simultaneous scrapes; others get status 503.
const maxScrapes = 4

// Serve starts a server on address, HOST:PORT. It needs no authentication. status may be called concurrently. statusPage handles all paths
// except /metrics. For virtual, see listen.TCP.
func Serve(status func() admin.Status, statusPage http.Handler, address string, virtual []netip.Addr, log *slog.Logger) (*Server, error) {
	all := prometheus.NewRegistry()
	all.MustRegister(newCollector(status), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	ln, err := listen.TCP(address, virtual)
	if err != nil {
		return nil, fmt.Errorf("serve metrics: %w", err)
	}
	errorLog := slog.NewLogLogger(log.Handler(), slog.LevelWarn)
	scrapeLog := slog.NewLogLogger(log.Handler(), slog.LevelDebug) // a client that aborts its scrape causes a line for each metric
	mux := http.NewServeMux()
	mux.Handle("GET /", statusPage)
	mux.Handle("GET /metrics", promhttp.HandlerFor(all, promhttp.HandlerOpts{
		ErrorLog: scrapeLog, ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: maxScrapes,
	}))
	s := &Server{addr: ln.Addr(), done: make(chan struct{}), http: &http.Server{
		Handler: mux, ErrorLog: errorLog, MaxHeaderBytes: 16 << 10, ReadTimeout: 10 * time.Second, WriteTimeout: 30 * time.Second,
	}}
	s.http.SetKeepAlivesEnabled(false) // so that idle clients do not keep others out
	go func() {
		defer close(s.done)
		if err := s.http.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			log.Error("metrics server failed", "error", err)
		}
	}()
	return s, nil
}

// PageURL returns the URL of the status page for a browser on this host.
func (s *Server) PageURL() string {
	at := s.addr.(*net.TCPAddr)
	if at.IP.IsUnspecified() {
		return fmt.Sprintf("http://localhost:%d/", at.Port)
	}
	return fmt.Sprintf("http://%v/", at)
}

// Close stops the server immediately. A scrape in progress fails, and Prometheus tries again later.
func (s *Server) Close() error {
	err := s.http.Close()
	<-s.done
	if err != nil {
		return fmt.Errorf("close metrics: %w", err)
	}
	return nil
}
