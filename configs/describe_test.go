package configs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// atPort returns base with another port, and with further lines in its service.
func atPort(port string, lines ...string) string {
	return strings.Replace(svcWith(lines...), "[80]", "["+port+"]", 1)
}

func TestDescribe(t *testing.T) {
	withSecond := func(keys string, lines ...string) string {
		return strings.Replace(svcWith(lines...), "10.9.0.12", "10.9.0.12, "+keys, 1)
	}
	const ends = "1 server executes each request. Server failure: that server's connections end."
	for _, c := range []struct{ text, want string }{
		{base, "2 servers execute each request, including writes. Server failure: connections survive if both servers have sent the same"},
		{svcWith("legs: 1"), ends},
		{svcWith("legs: 1", "protocol: redis"), ends},
		{svcWith("protocol: http", "session: {on_failure: close}"), ends},
		{withSecond("weight: 0"), ends},
		{withSecond("backup: true", "on_marked_up: shutdown_backup_sessions"), ends},
		{withSecond("backup: true"), "2 servers execute"},
		{svcWith("protocol: http"), "1 server executes each request. Server failure: idle connections move, reads continue if"},
		{svcWith("legs: 1", "protocol: hl7"), "requests in flight fail"},
		{strings.Replace(svcWith("protocol: http"), two, "servers: [{name: s1, address: 10.9.0.11}]", 1), "there is no other server"},
		{atPort("443"), "end if they are encrypted"},
		{atPort("443", "protocol: http"), "end if they are encrypted"},

		{base, "Gateway failure: connections end (no second gateway)"},
		{base + "cluster: {voters: [g1], secret_file: /k}", "(no second gateway)"},
		{base + clust, "Gateway failure: connections survive if another gateway is in sync."},
		{svcWith("stateful: true") + clust, "reaches a majority of the voters"},
		{svcWith("protocol: ftp") + clust, "Before you copy files to a stale server, start that gateway"},
		{svcWith(withTLS) + clust, "end (the gateway terminates TLS)"},
		{svcWith(withSSH, "legs: 2") + clust, "end (the gateway terminates SSH)"},
		{svcWith("accept_proxy: true") + clust, "end (the gateway reads their PROXY header)"},
	} {
		cfg := parse(t, c.text)
		for v, s := range cfg.Services() {
			if got := cfg.Describe(v, s); !strings.Contains(got, c.want) {
				t.Errorf("%s\n got %s\nwant %s", c.text, got, c.want)
			}
		}
	}
}

func TestDescribeSharedMarks(t *testing.T) {
	const elsewhere = "servers: [{name: s3, address: 10.9.0.13}, {name: s4, address: 10.9.0.14}]"
	for keys, want := range map[string]bool{
		"protocol: ftp, " + two:          true,
		"stateful: true, " + two:         true,
		"protocol: ftp, legs: 1, " + two: false,
		"protocol: ftp, " + elsewhere:    false,
	} {
		c := parse(t, base+"      - {name: data, ports: [2121], "+answered(keys)+"}\n")
		v := &c.VirtualIPs[0]
		equal(t, keys, strings.Contains(c.Describe(v, &v.Services[0]), "stale for service data"), want)
	}
}

func TestLikelyMistakes(t *testing.T) {
	const https = "port 443 usually carries TLS"
	for _, c := range []struct{ text, want string }{
		{svcWith("legs: 2"), ""},
		{svcWith("protocol: http"), ""},
		{svcWith("stateful: true"), ""},

		{atPort("443", "legs: 2"), fmt.Sprintf(comparesCiphertext, "web", https)},
		{atPort("22", "legs: 2"), fmt.Sprintf(comparesCiphertext, "web", "port 22 usually carries SSH")},
		{svcWith("legs: 2", "health: {tls: {verify: none}}"), fmt.Sprintf(comparesCiphertext, "web", "its health check uses TLS")},
		{svcWith("legs: 2", "health: {port: 81, tls: {verify: none}}"), ""},
		{atPort("443", "protocol: http"), fmt.Sprintf(parsesCiphertext, "web", https)},
		{atPort("443", "legs: 1"), ""},
		{atPort("443", "protocol: http", withTLS), ""},
		{atPort("22", "legs: 2", withSSH), ""},
		{atPort("1-1000", "legs: 2"), ""},

		{svcWith("legs: 2", `health: {send: 'PING\n', expect: PONG}`), fmt.Sprintf(literalEscape, "web", "health.send", `\n`)},
		{svcWith("legs: 2", `health: {send: PING\x0a, expect: PONG}`), fmt.Sprintf(literalEscape, "web", "health.send", `\x0a`)},
		{svcWith("legs: 2", `session: {replay: nothing, framing: delimiter, delimiter: '\0'}`),
			fmt.Sprintf(literalEscape, "web", "session.delimiter", `\0`)},
		{svcWith("legs: 2", `health: {send: "DIR C:\\new", expect: 'OK\n'}`), ""},
	} {
		equal(t, c.text, strings.Join(parse(t, c.text).LikelyMistakes, "\n"), c.want)
	}
}

func TestOneLegGetsNoAdviceOfStateful(t *testing.T) {
	equal(t, "warnings", parse(t, atPort("6379", "legs: 1")).Warnings, []string(nil))
}

// Operators copy the shipped files, so each service in them must say how many servers execute a request.
func TestExamplesStateTheirLegs(t *testing.T) {
	for _, pattern := range []string{"examples/*.yaml", "examples/applications/*.yaml", "docker/*.yaml"} {
		files, _ := filepath.Glob(pattern) // the pattern is correct
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, s := range servicesBelow(new(errorCollector).parseYAML(text)) {
				if s.keys["legs"] == nil {
					t.Errorf("%s:%d: the service lacks the key legs", file, s.line)
				}
			}
		}
	}
}

// servicesBelow returns the services of a file, or of a virtual IP.
func servicesBelow(parent *yamlValue) (all []*yamlValue) {
	if services := parent.keys["services"]; services != nil {
		all = services.items
	}
	if virtualIPs := parent.keys["virtual_ips"]; virtualIPs != nil {
		for _, v := range virtualIPs.items {
			all = append(all, servicesBelow(v)...)
		}
	}
	return all
}
