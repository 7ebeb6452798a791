package login

import (
	"archive/tar"
	"bytes"
	"crypto/ed25519"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
)

var testSources = []netip.Addr{netip.MustParseAddr("10.9.0.100")}

// linesFor returns the lines for the input of ReadSSHDConfig.
func linesFor(input []byte) (string, error) {
	config, err := ReadSSHDConfig(input)
	if err != nil {
		return "", err
	}
	loginKey, err := ssh.NewPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize))
	if err != nil {
		return "", err
	}
	return SSHDLines(testSources, loginKey, config)
}

// archiveOf returns an archive of Debian's sshd_config, and of its directory with one file.
func archiveOf(included string) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(name, text string) { // a buffer does not fail
		_ = w.WriteHeader(&tar.Header{Name: name, Size: int64(len(text))})
		_, _ = w.Write([]byte(text))
	}
	add("etc/ssh/sshd_config", "Include sshd_config.d/*.conf\n")
	_ = w.WriteHeader(&tar.Header{Name: "etc/ssh/sshd_config.d/", Typeflag: tar.TypeDir})
	add("etc/ssh/sshd_config.d/a.conf", included)
	_ = w.Close()
	return out.Bytes()
}

func output(t *testing.T, name string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v: %s", name, args, err, &stderr)
	}
	return out
}

// TestLinesReadTheFileOfSSHD appends the lines to a configuration, and asks sshd for the settings of some users.
func TestLinesReadTheFileOfSSHD(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("this test needs root, and the package of sshd")
	}
	t.Parallel()
	hostKey := filepath.Join(t.TempDir(), "host")
	output(t, "ssh-keygen", "-qt", "ed25519", "-N", "", "-f", hostKey)
	const include = "Include DIR/*.conf\n"
	for name, files := range map[string]map[string]string{
		"an empty directory": {"main": include},
		"the first value":    {"main": "authorizedkeysfile = keys/%u # or not\r\nAuthorizedKeysFile /b\nAuthorizedKeysCommand none"},
		"the default":        {"main": `AuthorizedKeysFile ".ssh/authorized_keys" .ssh/authorized_keys2`},
		"blocks": {"main": "AuthorizedKeysFile /a\nMatch User nobody LocalPort 22\nAuthorizedKeysFile none\n" +
			"Match LocalAddress 10.0.0.0/8\nBanner none\nMatch Group \"root,a b\"\nAuthorizedKeysFile /b\nMatch User=*,!daemon\nAuthorizedKeysFile /c"},
		"Match all": {"main": "AuthorizedKeysFile /a\nMatch User root\nAuthorizedKeysFile /b\nMatch All\nAuthorizedKeysFile /c\n" +
			"Match User nobody\nAuthorizedKeysFile /d"},
		"a block ends with its file": {
			"main":     include + "AuthorizedKeysFile /a\nMatch User root,nobody\nAuthorizedKeysFile /b",
			"d/1.conf": "Match User root\nAuthorizedKeysFile /c", "d/2.conf": "AuthorizedKeysFile /d", "d/3.conf": "AuthorizedKeysFile /e",
			"d/.0.conf": "AuthorizedKeysFile /hidden", "d/0.conf.old": "AuthorizedKeysFile /old",
		},
		"Include in a block": {
			"main":     "Match User root,nobody\n" + include,
			"d/1.conf": "Match User nobody,daemon\nAuthorizedKeysFile /a\nMatch all\nAuthorizedKeysFile /b",
		},
	} {
		dir := t.TempDir()
		write := func(name, text string) {
			text = strings.ReplaceAll(text, "DIR", dir+"/d")
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		output(t, "mkdir", dir+"/d")
		for name, text := range files {
			write(name, text)
		}
		lines, err := linesFor(output(t, "tar", "-chPf", "-", dir+"/main", dir+"/d"))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		write("main", files["main"]+"\n"+lines+"MaxSessions 77")
		for _, user := range []string{"root", "nobody", "daemon"} {
			const script = `mount -t tmpfs tmpfs /run; mkdir /run/sshd; exec /usr/sbin/sshd -T "$@"`
			effective := output(t, "unshare", "--mount", "sh", "-ec", script, "sh", "-f", dir+"/main", "-h", hostKey,
				"-C", "addr=10.9.0.100,lport=22,user="+user)
			value := func(pattern string) string {
				return string(regexp.MustCompile(`(?mi)^` + pattern).FindSubmatch(effective)[1])
			}
			want := value(`authorizedkeysfile (\S+)`)
			if want == "none" {
				want = "/dev/null"
			} else if !filepath.IsAbs(want) {
				want = "%h/" + want
			}
			if got := value(`authorizedkeyscommand .*?(\S+)$`); got != want {
				t.Errorf("%s: the command for %s reads %s, want %s", name, user, got, want)
			}
			if value(`maxsessions (\d+)`) != "77" {
				t.Errorf("%s: a setting after the lines has no effect", name)
			}
		}
	}
}

func TestSSHDConfigIsRefused(t *testing.T) {
	prev, err := linesFor(archiveOf(""))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := linesFor([]byte(strings.ReplaceAll(prev, "10.9.0.100", "10.9.0.101"))); err != nil {
		t.Errorf("the lines of another virtual IP: %v", err)
	}
	for input, want := range map[string]string{
		"":                                      "it is empty",
		"Include /etc/ssh/sshd_config.d/*.conf": ArchiveCommand,
		`"AuthorizedKeysFile" /a`:               "sshd_config:1: this is not a keyword",
		"AuthorizedKeysFile /a /b":              "name only one",
		"AuthorizedKeysFile /keys/*":            "cannot name",
		`AuthorizedKeysFile "/a b"`:             "cannot name",
		"AuthorizedKeysFile ~/keys":             "cannot name",
		"AuthorizedKeysCommand /bin/ldap":       "only one such command",
		prev:                                    "remove them first",

		"Match User a\nAuthorizedKeysCommand none":               "only one such command",
		"Match User a Address 10.0.0.0/8\nAuthorizedKeysFile /a": "match only plain names",
		string(archiveOf("\nAuthorizedKeysFile /a /b")):          "/etc/ssh/sshd_config.d/a.conf:2: AuthorizedKeysFile",
		string(archiveOf("Include /etc/other/*")):                "contains /etc/other too",
		string(archiveOf("Include /etc/*/a.conf")):               "only the last part",
		string(archiveOf("Include sshd_config")):                 "includes itself",
		string(archiveOf("AuthorizedKeysFile /a")[:3*512]):       "unexpected EOF",
	} {
		if _, err := linesFor([]byte(input)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60q: got %v, want %q", input, err, want)
		}
	}
}

func TestExemptionAfterAnotherList(t *testing.T) {
	exempt := func(list string) (string, error) {
		config, err := ReadSSHDConfig([]byte("PerSourcePenaltyExemptList " + list))
		if err != nil {
			t.Fatal(err)
		}
		return ExemptionLines(testSources, config)
	}
	if _, err := exempt("192.0.2.1"); err == nil || !strings.Contains(err.Error(), "add 10.9.0.100") {
		t.Errorf("a list without the gateway: %v", err)
	}
	if lines, err := exempt("192.0.2.1,10.9.0.100"); !strings.Contains(lines, exemptMarker) {
		t.Errorf("a list with the gateway: %q, %v", lines, err)
	}
}

// FuzzReadSSHDConfig checks that no input adds a setting of its own to the lines.
func FuzzReadSSHDConfig(f *testing.F) {
	f.Add([]byte("AuthorizedKeysFile none\nMatch User a Group \"b c\"\nAuthorizedKeysFile /keys/%u"))
	f.Add(archiveOf("Match all\nAuthorizedKeysFile keys"))
	own := regexp.MustCompile(`^(# This user .*|Match all|Match Address 10\.9\.0\.100( [^'\\#]+)?|  PubkeyAuthentication no|` +
		`  AuthorizedKeysCommandUser %u|  AuthorizedKeysCommand ` + keysCommand + ` (q|'[^']+') [^\s'"\\]+)\n$`)
	f.Fuzz(func(t *testing.T, input []byte) {
		lines, _ := linesFor(input) // a refusal has no lines
		for line := range strings.Lines(lines) {
			if !own.MatchString(line) {
				t.Errorf("the lines have %q", line)
			}
		}
	})
}
