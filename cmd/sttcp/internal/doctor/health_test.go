package doctor

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
)

// TestHealthChecks has servers that reply, but accept only some checks.
func TestHealthChecks(t *testing.T) {
	defer func(was time.Duration) { responseTime = was }(responseTime)
	responseTime = 10 * time.Second
	var ports []any
	for _, name := range []string{"s1", "s2"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !strings.Contains(r.URL.Path, name) {
				w.WriteHeader(http.StatusMethodNotAllowed)
			}
		}))
		defer server.Close()
		ports = append(ports, netip.MustParseAddrPort(server.Listener.Addr().String()).Port())
	}
	for path, want := range map[string][]severity{
		"/s1/s2": {levelOK, levelOK},
		"/s1":    {levelOK, levelWarn},
		"/":      {levelWarn, levelWarn, levelFail},
	} {
		cfg, err := configs.Parse("f.yaml", fmt.Appendf(nil, `
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: web
        ports: [80]
        legs: 1
        servers: [{name: s1, address: 127.0.0.1, port: %d}, {name: s2, address: 127.0.0.1, port: %d}]
        health: {http: {path: %s}}
`, ports[0], ports[1], path), configs.HostChecks{})
		if err != nil {
			t.Fatal(err)
		}
		found := healthChecks(&checkInput{cfg: cfg})
		var levels []severity
		for _, f := range found {
			levels = append(levels, f.level)
		}
		if fmt.Sprint(levels) != fmt.Sprint(want) {
			t.Errorf("%s: %v, want the levels %v", path, found, want)
		}
	}
}
