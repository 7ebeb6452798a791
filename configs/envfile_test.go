package configs

import (
	"fmt"
	"strings"
	"testing"
)

// environmentSyntax has files, and the variables that systemd finds in them.
var environmentSyntax = map[string]string{
	"A=1\r\n\r\n  B = 2 3 \t\r\nC=":     `A="1" B="2 3" C=""`,
	"#A=1\n ;B=2\nC=3 # 4\nno value\n":  `C="3 # 4"`,
	"='\nA=1":                           `A="1"`,
	"# a comment\\\nA=1":                `A="1"`,
	"A=a,\\\n  b\nB=\\'a\\ \\\\\\  ":    `A="a,  b" B="'a \\ "`,
	"A='a\\'\nB='a\n#b' \"c\" d'e'":     `A="a\\" B="a\n#bcd'e'"`,
	`A="\" \\ \$ \n` + "\\\nb\"\nB=$A ": `A="\" \\ $ \\nb" B="$A"`,
	"A=\"a\nB=1\n":                      `A="a\nB=1\n"`,
}

func TestEnvironmentSyntax(t *testing.T) {
	for text, want := range environmentSyntax {
		var got []string
		for _, a := range parseEnvironment(text) {
			if a.hasValue {
				got = append(got, fmt.Sprintf("%s=%q", strings.TrimSpace(a.name), a.value))
			}
		}
		equal(t, text, strings.Join(got, " "), want)
	}
}

func TestFormsOfAnEnvironmentFile(t *testing.T) {
	const name = "STTCP_NODE_NAME=g2\n"
	for text, want := range map[string]string{
		"\ufeff" + name:     "",
		inUTF16(name, true): "",
		"export " + name:    "",
		"# M\xfcnchen\r\nSTTCP_NODE_NAME='g2' \r\n":  "",
		"STTCP_NODE_NAME=g1\n\u00a0" + name:          "",
		name + ";OS_PASSWORD=sesame\nsesame\n":       "",
		name + "OS_PASSWORD='sesame\n":               "",
		name + "A='sesame\nSTTCP_NODE_NAME=g3'\n":    "",
		"OS_PASSWORD='sesame\n" + name:               "sttcp.env:1: a quote is not closed",
		"\nSTTCP_NODE_NAME='g2\nA=sesame\n":          "sttcp.env:2: a quote is not closed",
		"STTCP_NODE_NAME='g2\nA='sesame'\n":          "sttcp.env:1: the value of STTCP_NODE_NAME has several lines",
		"STTCP_NODE_NAME=g2\\\nOS_PASSWORD=sesame\n": "node.name: expected a name",
		"A='1\n2'\nSTTCP_ADMIN_TOKEN: sesame\n":      "sttcp.env:3: expected = after the name",
		name + "STTCP_NODE_RUN_DIR=/run/a # sesame":  "sttcp.env:2: systemd takes a comment for a part of the value",
		name + "STTCP_NODE_RUN_DIR=/run/a\u00a0":     "sttcp.env:2: the value of STTCP_NODE_RUN_DIR has a non-breaking",
		name + inUTF16("A=sesame\n", false):          "sttcp.env: it contains NUL bytes",
	} {
		c, err := invocation{environmentFile: text}.load(t)
		switch {
		case want == "" && (err != nil || c.Node.Name != "g2"):
			t.Errorf("%q gives %+v, %v", text, c, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "sesame")):
			t.Errorf("%q gives the error %v, want %q", text, err, want)
		}
	}
}

// FuzzEnvironmentFile checks that each file is parsed to its end: a further line is found, unless a quote is open.
func FuzzEnvironmentFile(f *testing.F) {
	for text := range environmentSyntax {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		text, _ := DecodeText(data) // nil after an error
		all := parseEnvironment(string(text) + "\n\nLAST=1")
		for _, a := range all {
			a.mistake()
		}
		if last := all[len(all)-1]; !last.isUnclosed && (last.name != "LAST" || last.value != "1") {
			t.Errorf("the last assignment is %+v", last)
		}
	})
}
