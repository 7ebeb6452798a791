package configs

import (
	"fmt"
	"slices"
	"time"
)

// HAProxy's defaults of inter and fall (its configuration manual, "Server and default-server options").
const (
	haproxyInterval = 2 * time.Second
	haproxyFall     = 3
)

// checkKeys are the keys that an operator uses to translate an HAProxy health check.
var checkKeys = []string{"health.port", "health.interval", "health.rise", "health.fall", "health.send", "health.expect", "health.http", "health.tls"}

// differencesFromHAProxy returns a sentence for each key in the file that has a different default or meaning in HAProxy.
func (e *errorCollector) differencesFromHAProxy(services []serviceInFile) (all []string) {
	add := func(format string, args ...any) {
		if sentence := fmt.Sprintf(format, args...); !slices.Contains(all, sentence) {
			all = append(all, sentence)
		}
	}
	for _, s := range services {
		has := func(key string) bool { return e.has(s, key) }
		describesCheck := slices.ContainsFunc(checkKeys, has)
		if describesCheck && !has("health.interval") {
			add("health.interval is %v by default, but HAProxy's inter is %v", s.Health.Interval, haproxyInterval)
		}
		if describesCheck && !has("health.fall") {
			add("health.fall is %d by default, but %d in HAProxy", s.Health.Fall, haproxyFall)
		}
		switch {
		case has("maxqueue"):
			add("maxqueue limits the queue of the whole service, but in HAProxy that of one server")
		case s.hasQueue():
			add("maxqueue is %d by default, but HAProxy's queues have no limit", s.MaxQueue)
		}
	}
	return all
}

// hasQueue reports whether the service or one of its servers has a maxconn, which can make clients queue.
func (s *Service) hasQueue() bool {
	return s.MaxConn > 0 || slices.ContainsFunc(s.Servers, func(x Server) bool { return x.MaxConn > 0 })
}
