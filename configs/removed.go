package configs

import "regexp"

// removedKeys are keys that only older versions had, and why they are no longer necessary. Such
// keys are ignored with a warning.
var removedKeys = map[string]string{
	"gate":                             "connections no longer end at the gateway, and always survive it",
	"cluster.fence":                    "a gateway that is cut off does no harm",
	"cluster.isolation":                "a gateway connects to the virtual IP to find out whether another one serves it",
	"virtual_ips.services.buffer":      "the gateway keeps no bytes",
	"virtual_ips.services.fin_delay":   "a server that ends a connection alone is checked at once",
	"virtual_ips.services.maxhalfopen": "half-open connections have a table of their own",
	"virtual_ips.services.timeout":     "use idle_timeout and keepalive",

	"virtual_ips.services.lag.suspect":    "a server that falls behind is asked at once",
	"virtual_ips.services.compare.report": "bytes of answers are never logged",
}

// removedValues are values of old versions, with their current meaning.
var removedValues = map[string]map[string]string{
	"virtual_ips.services.compare.mode":  {"length": "off"},
	"virtual_ips.services.on_divergence": {"eject": "demote", "reset": "demote"},
}

var index = regexp.MustCompile(`\[\d+\]`)

func withoutIndexes(path string) string { return index.ReplaceAllString(path, "") }
