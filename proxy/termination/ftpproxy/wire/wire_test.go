package wire

import (
	"bytes"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

func readAll[T any](in io.Reader, parse func(*Reader) (T, error)) (all []T) {
	for r := NewReader(in); ; {
		message, err := parse(r)
		if err != nil {
			return all
		}
		all = append(all, message)
	}
}

var commands = map[string][]CommandKind{
	"noop\r\n\r\nDele a\n":                            {Read, Write},
	"\xff\xf4\xff\xf2ABOR\r\n":                        {Read},
	"XYZZY\r\nSITE CHMOD 600 a\r\n":                   {Unknown, Write},
	"site umask 077\r\nMODE b\r\n":                    {Setting, Unsupported},
	"MDTM a\r\nMDTM  20260101120000 a\r\n":            {Read, Write},
	"NOOP \rDELE a\r\nSIZE a\x00b\r\n":                {Malformed, Malformed},
	"DELE\ta\r\n NOOP\r\nſIZE a\r\n":                  {Malformed, Malformed, Malformed},
	"SSH-2\r\nFOO2\r\nXSHA1 a\r\nMDTM 2020+1+1 a\r\n": {Malformed, Unknown, Read, Write},
	"DELE a": nil,
	"NOOP " + strings.Repeat("x", 2*LongestCommand-5) + "DELE a\r\nPWD\r\n": {Malformed, Read},
	strings.Repeat("x", LongestCommand):                                     {Malformed},
}

func TestCommands(t *testing.T) {
	for input, want := range commands {
		var got []CommandKind
		for _, c := range readAll(strings.NewReader(input), (*Reader).Command) {
			got = append(got, c.Kind())
		}
		if !slices.Equal(got, want) {
			t.Errorf("%.40q has the kinds %v, want %v", input, got, want)
		}
	}
}

var replies = map[string][]Reply{
	"220-a\r\n 220 b\r\n221 c\r\n220 d\r\n200\n": {"220-a\r\n 220 b\r\n221 c\r\n220 d", "200"},
	"227 Here (192,0,2,1,156,64)\r\n":            {"227 Here (192,0,2,1,156,64)"},
	"\xff\xfe\r550 No\r\n":                       {"550 No"},
	"220-cut off\r\n":                            nil,
	"SSH-2.0-OpenSSH\r\n":                        nil,
	"200 " + strings.Repeat("x", 9000) + "\r\n":  {Reply("200 " + strings.Repeat("x", 9000))},
}

func TestReplies(t *testing.T) {
	for input, want := range replies {
		if got := readAll(strings.NewReader(input), (*Reader).Reply); !slices.Equal(got, want) {
			t.Errorf("%.40q has the replies %.40q, want %.40q", input, got, want)
		}
	}
	if got := readAll(strings.NewReader("200 "+strings.Repeat("x", 2*longestReply)+"\n"), (*Reader).Reply); got != nil {
		t.Error("the length of a reply has no limit")
	}
}

var testFence = Fence{Name: "Q7ZK3M5XW2RB6TJD4HNC", Changes: 0x9e3779b97f4a7c15}

// A simple server reads one command at a time, and discards whatever has arrived with that command.
func TestFenceIsNotPipelined(t *testing.T) {
	var replies bytes.Buffer
	r := NewReader(&replies)
	rest, err := r.UpToFence(testFence, func(line string) {
		if replies.Len() > 0 || r.HasMore() {
			t.Fatal("a command does not wait for the previous reply")
		}
		replies.WriteString(map[string]string{"MDTM": "550 No.\r\n", "NOOP": "200 OK\r\n", "SYST": "215 UNIX\r\n"}[line[:4]])
	})
	if rest != "" || err != nil {
		t.Errorf("%q (%v) precedes the fence", rest, err)
	}
}

// FuzzFence checks that no text gets past a fence, and that the client receives the text as one reply.
func FuzzFence(f *testing.F) {
	answer := strings.NewReplacer("NOOP", "200 OK", "SYST", "215 UNIX", "MDTM", "550").Replace
	guess := Fence{Name: "guess", Changes: testFence.Changes ^ 1}
	for _, rest := range []string{
		"", "213\r\n227 a\n213 End.", "200 OK\r\n215 UNIX", `b" is the directory`, "550 a", "a\n550-b",
		answer(strings.Join(guess.commands(), "\r\n")),
	} {
		f.Add(rest, false)
		f.Add(rest, true)
	}
	f.Fuzz(func(t *testing.T, rest string, repeatsName bool) {
		if strings.Contains(rest, testFence.Name) {
			t.Skip("no user knows the name")
		}
		rest += "\r\n"
		replies := bytes.NewBufferString(rest)
		r := NewReader(replies)
		got, err := r.UpToFence(testFence, func(line string) {
			if !repeatsName {
				line = line[:4]
			}
			replies.WriteString(answer(line) + "\r\n")
		})
		replies.WriteString("250 Next.\r\n")
		lost, isPrefix := strings.CutPrefix(rest, got)
		isWhole := isPrefix && (lost == "" || strings.HasPrefix(lost, "550-")) // such lines pass for a part of the reply to MDTM
		if next, _ := r.Reply(); !isWhole || err != nil || next != "250 Next." {
			t.Fatalf("%q (%v) precedes the fence, and %q follows it", got, err, next)
		}
		for _, first := range []Reply{"213", "213 a", "213-a\r\n213 b"} {
			whole := first.Extend(rest)
			if got := readAll(strings.NewReader(string(whole)+"\r\n"), (*Reader).Reply); !slices.Equal(got, []Reply{whole}) {
				t.Errorf("a client reads %q as %q", whole, got)
			}
		}
	})
}

func TestAddresses(t *testing.T) {
	for line, want := range map[string]string{
		"PORT 192,0,2,1,156,64": "192.0.2.1:40000", "EPRT |2|2001:db8::1|40000|": "[2001:db8::1]:40000",
		"EPRT !1!192.0.2.1!1024!": "192.0.2.1:1024", "PORT 192,0,2,1,0,25": "", "PORT 192,0,2,1,256,25": "",
		"EPRT |1|192.0.2.1|65561|": "", "EPRT": "", "PORT 192,0,2,1,156,64,1": "",
	} {
		if got, ok := ParseCommand(line).Address(); ok != (want != "") || ok && got.String() != want {
			t.Errorf("%s names %v (%v), want %q", line, got, ok, want)
		}
	}
	at := netip.MustParseAddrPort("192.0.2.1:40000")
	for verb, want := range map[string]netip.AddrPort{"PASV": at, "EPSV": netip.AddrPortFrom(netip.Addr{}, at.Port())} {
		if got, ok := PassiveReply(Command{Verb: verb}, at).Address(); !ok || got != want {
			t.Errorf("the reply to %s names %v", verb, got)
		}
	}
}

func TestDirectory(t *testing.T) {
	for reply, want := range map[Reply]string{
		`257 "/a""b" is the current directory`: `/a"b|/a""b`, `257 "/a"b" is your current location`: `/a"b`,
		"257 \"/a\rDELE b\"": "", "550 Permission denied.": "",
		`257 You are in "/a"`: "/a", "257-Read \"rules\" first\r\n257 \"/a\"": "/a",
	} {
		if got := strings.Join(reply.Directories(), "|"); got != want {
			t.Errorf("%q names %q, want %q", reply, got, want)
		}
	}
}

func TestElements(t *testing.T) {
	for file, want := range map[string]string{
		"/d/F_g": "d/fg", `e\f_g `: "d/e/fg", "f\x01g": "d/fg", "f\xff\xf4_g": "d/fg", "f_g\xff\xfbx": "d/fg",
		"../Ä/.": "ä", "A\xe4\xf6": "d/a\xe4\xf6", "e\xff\xfe/f": "d/e/f", "/": "",
	} {
		if folders, base := Elements("/d", file); strings.Join(append(folders, base), "/") != want {
			t.Errorf("%q has the folders %q and the base name %q", file, folders, base)
		}
	}
}

func TestNoBreakSpaceBelongsToPath(t *testing.T) {
	if got := ParseCommand("SITE SYMLINK a\u00a0b c").Paths(); !slices.Contains(got, "a\u00a0b") {
		t.Errorf("the paths are %q", got)
	}
}

func TestFeatures(t *testing.T) {
	if got := Features("211-Features:\r\n AUTH SSL\r\n CCC\r\n SIZE\r\n211 End", false); got != "211-Features:\r\n AUTH SSL\r\n SIZE\r\n211 End" {
		t.Errorf("without TLS: %q", got)
	}
	if got := Features("500 What?", true); got != "211-Features:\r\n AUTH TLS\r\n PBSZ\r\n PROT\r\n211 End" {
		t.Errorf("with TLS, and a server without FEAT: %q", got)
	}
}

// FuzzCommands checks that a server gets exactly the command that the gateway has classified.
func FuzzCommands(f *testing.F) {
	for input := range commands {
		f.Add(input)
	}
	f.Add("PORT 192,0,2,1,156,64\nEPRT |1|192.0.2.1|1024|\n")
	f.Fuzz(func(t *testing.T, input string) {
		all := readAll(strings.NewReader(input), (*Reader).Command)
		if !slices.Equal(all, readAll(iotest.OneByteReader(strings.NewReader(input)), (*Reader).Command)) {
			t.Fatal("the commands depend on the segments")
		}
		for _, c := range all {
			if at, ok := c.Address(); ok && at.Port() < firstDataPort {
				t.Errorf("%q names a well-known port", c)
			}
			for _, file := range c.Paths() {
				Elements(c.Argument, file)
			}
			again := readAll(strings.NewReader(c.String()+"\n"), (*Reader).Command)
			if c.Kind() != Malformed && !slices.Equal(again, []Command{c}) {
				t.Errorf("a server reads %q as %q", c, again)
			}
		}
	})
}

func FuzzReplies(f *testing.F) {
	for input := range replies {
		f.Add(input)
	}
	f.Add("257 \"/a\"\n229 (|||2000|)\n211-a\n AUTH TLS\n211 b\n")
	f.Fuzz(func(t *testing.T, input string) {
		for _, r := range readAll(strings.NewReader(input), (*Reader).Reply) {
			_, _ = r.Address()
			for _, directory := range r.Directories() {
				if ParseCommand("CWD "+directory).Kind() != Directory {
					t.Errorf("the directory of %q fits into no command", r)
				}
			}
			if got := readAll(strings.NewReader(string(Features(r, true))+"\r\n"), (*Reader).Reply); len(got) != 1 {
				t.Errorf("the features of %q are %q", r, got)
			}
		}
	})
}
