package configs_test

import (
	"regexp"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/streams/compare"
)

func masksOf(t *testing.T, protocol string) []*regexp.Regexp {
	t.Helper()
	c, err := configs.Parse("f.yaml", []byte(`node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services: [{name: a, ports: [1], legs: 1, servers: [{name: s1, address: 10.9.0.11}], protocol: `+protocol+`}]`), configs.HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	return c.VirtualIPs[0].Services[0].Compare.Mask
}

// TestMasks checks the masks with the output of real servers. «a¦b» is a in one response and b in the other one. A
// mask must match before a response counts as complete, or the gate would delay each one.
func TestMasks(t *testing.T) {
	const (
		login = "R\x00\x00\x00\x08\x00\x00\x00\x00S\x00\x00\x00\x11TimeZone\x00UTC\x00"
		ready = "Z\x00\x00\x00\x05I"
		ehlo  = "220 «s1¦server2» ESMTP Sendmail; 10:00:0«1¦2»\r\n250-«s1¦server2» Hello\r\n"
		msh   = "\x0bMSH|^~\\&|HIS|MAIN|LAB|WARD|2026010112000«1¦2»||"
	)
	for _, c := range []struct {
		profile, responses string
		equal              bool
	}{
		{"http", "HTTP/1.1 200 OK\r\nServer: a\r\nDate: 10:00:0«1¦2» GMT\r\n\r\nbodyHTTP/1.1 204\r\ndate: «9¦10»\r\n\r\n", true},
		{"http", "HTTP/1.1 200 OK\r\n\r\nDate: «1¦2»\r\n\r\n", false},
		{"http", "HTTP/1.1 200 OK\r\nDate: 1\r\n\r\nDate: «1¦2»\r\n\r\n", false},
		{"http", "HTTP/1.1 200 OK\r\nX-Date: «1¦2»\r\nDate: 1\r\n\r\n", false},
		{"http", "HTTP/1.1 «200¦500» x\r\nDate: 1\r\n\r\n", false},
		{"postgres", login + "K\x00\x00\x00\x0c\x00\x00«\x01\n\xc3\xa4\xff\x00¦\x02Z\xf0\x9f\x98\x80»" + ready, true},
		{"postgres", "D\x00\x00\x00\x1a\x00\x02\x00\x00\x00\x01K\x00\x00\x00\x0c«1¦2»2345678" + ready, false},
		{"postgres", login + "K\x00\x00\x00\x0c12345678Z\x00\x00\x00\x05«I¦T»", false},
		{"smtp", ehlo + "250-SIZE\r\n250 HELP\r\n250 2.1.0 ok\r\n354 go «a¦b»\r\n250 2.0.0 «5BP1¦5BP22» Message accepted\r\n221 2.0.0 «a¦b» closing\r\n", true},
		{"smtp", ehlo + "250-SIZE «1¦2»\r\n250 HELP\r\n", false},
		{"smtp", ehlo + "250-SIZE\r\n250 «HELP¦DSN»\r\n", false},
		{"smtp", "«250¦251» ok\r\n", false},
		{"smtp", "250 2.«0¦1».0 ok\r\n", false},
		{"smtp", "334 «YQ¦Yg»==\r\n", false},
		{"smtp", "550 «unknown¦full»\r\n", false},
		{"imap", "* 1 EXISTS\r\nA1 OK [READ-WRITE] Select completed (0.00«1 + 0.000¦3 + 0.000 + 0.002» secs).\r\n", true},
		{"imap", "A1 OK Fetch completed (0.001 + 0.000« ¦ + 0.001 »secs).\r\n", true},
		{"imap", "The lap took (0.00«1¦2» secs).\r\n", false},
		{"imap", "A1 OK [APPENDUID 7 «1¦2»] Append completed (0.001 + 0.000 secs).\r\n", false},
		{"telnet", "Password: \r\nLast login: Mon Jan  4 «9:00:01 on pts/9¦10:00:02 on pts/10»\r\n", true},
		{"telnet", "Password: \r\n«Last login: Mon Jan  4 9:00:01 on pts/9\r\n¦»$ ", true},
		{"telnet", "\r\nLinux 6.1.0 (twin) (pts/«9¦10»)\r\n", true},
		{"telnet", "\r\nLinux 6.1.0 («s1¦s2») (pts/1)\r\n", false},
		{"telnet", "Password: \r\nLast login: Mon\r\n«$¦#» ", false},
		{"telnet", "mktemp\r\n«/tmp/a\r\n¦»$ ", false},
		{"hl7", msh + "ACK^R01^ACK|«6359ABC¦6359XY»|P|2.4\rMSA|AA|1\r\x1c\r", true},
		{"hl7", msh + "ACK^R01^ACK|1|P|2.4\rMSA|A«A¦E»|1\r\x1c\r", false},
		{"hl7", msh + "ORU^R01|1|P|2.4\r\x1c\r", false},
	} {
		var text [2][]byte
		for rest := c.responses; rest != ""; {
			var same, a, b string
			same, rest, _ = strings.Cut(rest, "«")
			a, rest, _ = strings.Cut(rest, "¦")
			b, rest, _ = strings.Cut(rest, "»")
			text[0], text[1] = append(text[0], same+a...), append(text[1], same+b...)
		}
		m := compare.UnderMasks(masksOf(t, c.profile), text, [2]int{}, !c.equal)
		if isEqual := m.Equal == [2]int{len(text[0]), len(text[1])}; isEqual != c.equal {
			t.Errorf("%s: %q: got %+v", c.profile, c.responses, m)
		}
	}
}

// Without a group named masked, the whole match is masked. So a misspelt name would hide more than the operator wants.
func TestMisspeltGroupOfMask(t *testing.T) {
	for mask, isValid := range map[string]bool{
		`sum=\d+ at (?P<mask>\d+)`:            false,
		`(?P<head>HTTP/1.1).*(?P<Masked>\d+)`: false,
		`sum=(?P<sum>\d+) at (?P<masked>\d+)`: true,
		`(?P<head>HTTP/1.1) 200 [^\r]*`:       true,
		`(GET|PUT) took \d+ ms`:               true,
	} {
		_, err := configs.Parse("f.yaml", []byte(`node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services: [{name: a, ports: [1], legs: 2, stateful: false, compare: {mask: ['`+mask+`']},
      servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]}]`), configs.HostChecks{})
		if (err == nil) != isValid || err != nil && !strings.Contains(err.Error(), "(?P<masked>...)") {
			t.Errorf("%s: got %v", mask, err)
		}
	}
}
