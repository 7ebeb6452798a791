package configs

import "testing"

func TestDifferencesFromHAProxy(t *testing.T) {
	for keys, want := range map[string][]string{
		"legs: 1":                         nil,
		"maxconn: 0":                      nil,
		"health: {interval: 1s, fall: 2}": nil,
		"health: {interval: 1s}":          {"health.fall is 2 by default, but 3 in HAProxy"},
		"health: {fall: 3}":               {"health.interval is 200ms by default, but HAProxy's inter is 2s"},
		"maxconn: 5":                      {"maxqueue is 1024 by default, but HAProxy's queues have no limit"},
		"maxqueue: 5":                     {"maxqueue limits the queue of the whole service, but in HAProxy that of one server"},
	} {
		equal(t, keys, parse(t, svcWith(keys)).Differences, want)
	}
}
