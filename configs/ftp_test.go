package configs

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// atPorts is svcWith for a service with other ports.
func atPorts(ports string, lines ...string) string {
	return strings.Replace(svcWith(lines...), "[80]", "["+ports+"]", 1)
}

func TestFTPRules(t *testing.T) {
	for text, want := range map[string]string{
		atPorts("21", "stateful: true"):         "stateful: true is not needed with FTP",
		atPorts("21", "serialize: true"):        "serialize: true is not needed with FTP",
		atPorts("21", "serialize_timeout: 1s"):  "serialize_timeout: has no effect with FTP",
		atPorts("21", "session: {replay: off}"): "session: has no effect with FTP",
		atPorts("21", "lag: {hold: 1s}"):        "lag.hold: has no effect with FTP",
		atPorts("21", "boundary: turn"):         "boundary: has no effect with FTP",
		atPorts("21", "compare: {mask: [a]}"):   "compare: has no effect with FTP",
		atPorts("21", "maxconn: 5"):             "does not count the clients of ssh or FTP",
		atPorts("21", "listen: 10.7.0.1"):       "listen: is not possible with FTP",
		atPorts("21") + "    spread: true\n":    "move the service to a virtual IP without spread",
		atPorts("21, 990", withTLS):             "has one control port",
		atPorts("21, 6379"):                     "has one control port",
		atPorts("2121-2122", "protocol: ftp"):   "has one control port",
	} {
		if _, err := Parse("f.yaml", []byte(text), HostChecks{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestFTPWarnings(t *testing.T) {
	const cluster = "cluster: {voters: [g1], secret_file: /k}\n"
	const second = `  - name: back
    addresses: [{address: 10.9.0.101/24, interface: eth0}]
    services: [{name: more, ports: [21], legs: 2, servers: [{name: s3, address: 10.9.0.13}, {name: s2, address: 10.9.0.12}]}]
`
	for text, want := range map[string]string{
		atPorts("21", "source: client"):             "",
		atPorts("21", "source: client", withTLS):    fmt.Sprintf(plainToClient, "web"),
		atPorts("990", withReencryptors):            "",
		atPorts("2121, 21"):                         fmt.Sprintf(listsPassivePorts, "web", 21, "2121"),
		atPorts("21", "proxy_protocol: v2"):         fmt.Sprintf(dataWithoutHeader, "web"),
		atPorts("1-1000"):                           fmt.Sprintf(hidesFTP, "web"),
		atPorts("21") + second:                      "",
		atPorts("21") + second + cluster:            fmt.Sprintf(unorderedFTP, "web", "more", "s2"),
		atPorts("21", "legs: 1") + second + cluster: "",
	} {
		isUsual := func(w string) bool { return w == TerminationWarning("web") || w == TerminationWarning("more") }
		equal(t, text, strings.Join(slices.DeleteFunc(parse(t, text).Warnings, isUsual), "\n"), want)
	}
}

func TestFTPDefaults(t *testing.T) {
	const implicit = "tls: {cert: /c, key: /k, starttls: false, servers: {ca: /a, name: www}}"
	for text, want := range map[string]struct{ startTLS, checksByTLS bool }{
		atPorts("21", withReencryptors):            {true, false},
		atPorts("990", withReencryptors):           {false, true},
		atPorts("990", withTLS):                    {false, false},
		atPorts("21", implicit):                    {false, false},
		atPorts("2121", "protocol: ftp", implicit): {false, true},
	} {
		s := parse(t, text).VirtualIPs[0].Services[0]
		equal(t, text, []any{s.TLSOptions().StartTLS, s.ChecksByTLS(), s.Lag.Limit}, []any{want.startTLS, want.checksByTLS, 10 * time.Second})
	}
}

func TestFTPPorts(t *testing.T) {
	c := parse(t, atPorts("21, 40000-40099"))
	v := &c.VirtualIPs[0]
	equal(t, "taken ports", c.TakenPorts(v), []PortRange{{21, 21}, {9780, 9780}})
	for _, want := range []string{"STOU is refused", "Gateway failure: connections end", "port 21 and the servers' passive ports (40000-40099)"} {
		if got := c.Describe(v, &v.Services[0]); !strings.Contains(got, want) {
			t.Errorf("%q lacks %q", got, want)
		}
	}
}

// The output lacks the keys that FTP refuses.
func TestWriteFTPService(t *testing.T) {
	c := parse(t, atPorts("21", "protocol: ftp", withReencryptors))
	var out strings.Builder
	if err := c.WriteServices(&out); err != nil {
		t.Fatal(err)
	}
	before, _, _ := strings.Cut(base, "      - name: web")
	read := parse(t, before+"      "+strings.ReplaceAll(out.String(), "\n", "\n      "))
	read.VirtualIPs[0].Services[0].Lag.IsFixed = false // the output has the key lag.limit
	equal(t, "services", read.VirtualIPs[0].Services, c.VirtualIPs[0].Services)
}

func TestServiceAtPassivePorts(t *testing.T) {
	const s1 = "servers: [{name: s1, address: 10.9.0.11}]"
	for keys, want := range map[string]bool{
		"ports: [41000-41049], " + s1:                                               true,
		"ports: [41000-41049], protocol: tcp, " + two:                               true,
		"ports: [41000], " + s1:                                                     false,
		"ports: [512-514], " + s1:                                                   false,
		"ports: [8000-8009], protocol: http, " + s1:                                 false,
		"ports: [41000-41049], listen: 10.7.0.1, " + s1:                             false,
		"ports: [41000-41049], servers: [{name: s1, address: 10.9.0.11, port: 80}]": false,
		"ports: [41000-41049], servers: [{name: s3, address: 10.9.0.13}]":           false,
	} {
		data := "      - {name: data, legs: 1, " + keys + "}\n"
		mistakes := parse(t, atPorts("21", "legs: 1")+data).LikelyMistakes
		equal(t, keys, slices.Contains(mistakes, fmt.Sprintf(takesPassivePorts, "data", "web")), want)
		equal(t, keys+" beside plain TCP", len(parse(t, atPorts("21", "legs: 1", "protocol: tcp")+data).LikelyMistakes), 0)
	}
}
