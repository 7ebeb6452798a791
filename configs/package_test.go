package configs

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// TestInstalledFiles checks the tree that `make install` installs and `make release` packs.
func TestInstalledFiles(t *testing.T) {
	root := t.TempDir()
	install := exec.Command("sh", "-c", `umask 077; configs/package/install.sh /bin/true "$0" /opt`, root)
	install.Dir = ".."
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("install.sh: %v\n%s", err, out)
	}
	for path, want := range map[string]os.FileMode{
		"etc/sttcp":                                                            os.ModeDir | 0o700,
		"etc/sttcp/sttcp.d":                                                    os.ModeDir | 0o700,
		"opt/bin/sttcp":                                                        0o755,
		"opt/share/sttcp/sttcp.schema.json":                                    0o644,
		"opt/share/bash-completion/completions/sttcp":                          0o644,
		"opt/share/doc/sttcp/CHANGELOG.md":                                     0o644,
		"opt/share/doc/sttcp/CONFIGURATION.md":                                 0o644,
		"opt/share/doc/sttcp/MONITORING.md":                                    0o644,
		"opt/share/doc/sttcp/copyright":                                        0o644,
		"opt/share/doc/sttcp/design/comparison.md":                             0o644,
		"opt/share/doc/sttcp/examples/alerts.yaml":                             0o644,
		"opt/share/doc/sttcp/examples/applications/http.yaml":                  0o644,
		"opt/share/doc/sttcp/examples/explained.yaml":                          0o644,
		"opt/share/doc/sttcp/examples/grafana.json":                            0o644,
		"opt/share/doc/sttcp/licenses/github.com/hashicorp/memberlist/LICENSE": 0o644,
		"opt/lib/systemd/system/sttcp-resync@.service":                         0o644,
		"opt/share/sttcp/copy-tree":                                            0o755,
		"opt/share/man/man8":                                                   os.ModeDir | 0o755,
	} {
		if info, err := os.Stat(filepath.Join(root, path)); err != nil {
			t.Error(err)
		} else if info.Mode() != want {
			t.Errorf("%s has the mode %v, want %v", path, info.Mode(), want)
		}
	}
	if unit := contents(t, root+"/opt/lib/systemd/system/sttcp.service"); !bytes.Contains(unit, []byte("=/opt/bin/sttcp run")) {
		t.Errorf("the unit does not start the installed program:\n%s", unit)
	}
	checkLinks(t, root+"/opt/share/doc/sttcp")
	checkLinks(t, root+"/opt/share/doc/sttcp/design")
	checkManual(t, root+"/opt/share/man/man8", "sttcp")
	drain := manualPage(t, root+"/opt/share/man/man8", "sttcp-server-drain")
	for _, want := range []string{".SH OPTIONS", ".TP\n\\fB--timeout DURATION\\fP\n", ".SH EXAMPLE", "/opt/share/doc/sttcp/CONFIGURATION.md"} {
		if !strings.Contains(drain, want) {
			t.Errorf("the page of server drain lacks %q:\n%s", want, drain)
		}
	}
}

// TestInstallWithoutRoot installs below a PREFIX as an ordinary user. A script replaces Go, whose cache that user may not have.
func TestInstallWithoutRoot(t *testing.T) {
	const script = `set -e; home=$(mktemp -d); trap 'rm -r "$home"' EXIT
		echo '[ "$1" = list ] || install -D /dev/null "$3/man/man8/sttcp.8"' >"$home/go"; chmod +x "$home/go"
		GO=$home/go configs/package/install.sh /bin/true '' "$home/.local"; "$home/.local/bin/sttcp"`
	install := exec.Command("sh", "-c", script)
	install.Dir = ".."
	install.Env = []string{"PATH=/usr/bin:/bin"}
	if os.Geteuid() == 0 {
		install.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	if out, err := install.CombinedOutput(); err != nil {
		t.Errorf("install.sh: %v\n%s", err, out)
	}
}

// TestInstallRefusesRelativePrefix checks the case of a shell that does not expand the tilde in PREFIX=~/.local.
func TestInstallRefusesRelativePrefix(t *testing.T) {
	out, err := exec.Command("package/install.sh", "/bin/true", t.TempDir()+"/", "~/.local").CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("PREFIX must be an absolute path")) {
		t.Errorf("install.sh: %v\n%s", err, out)
	}
}

// checkLinks checks that each relative link in a folder's pages leads to an installed file.
func checkLinks(t *testing.T, folder string) {
	t.Helper()
	pages, err := filepath.Glob(folder + "/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("no pages in %s: %v", folder, err)
	}
	relativeLink := regexp.MustCompile(`\]\(([\w./-]+)[#)]`)
	for _, page := range pages {
		for _, link := range relativeLink.FindAllStringSubmatch(string(contents(t, page)), -1) {
			if _, err := os.Stat(filepath.Join(folder, link[1])); err != nil {
				t.Errorf("%s has a dead link: %v", filepath.Base(page), err)
			}
		}
	}
}

// checkManual checks the page of a command, and the pages of the commands below it.
func checkManual(t *testing.T, folder, name string) {
	t.Helper()
	page := manualPage(t, folder, name)
	if !strings.Contains(page, ".SH FILES") {
		t.Errorf("%s has no section FILES", name)
	}
	for _, reference := range regexp.MustCompile(`(`+name+`-[a-z-]+)\(8\)`).FindAllStringSubmatch(page, -1) {
		checkManual(t, folder, reference[1])
	}
}

func manualPage(t *testing.T, folder, name string) string {
	t.Helper()
	compressed, err := gzip.NewReader(bytes.NewReader(contents(t, filepath.Join(folder, name+".8.gz"))))
	if err != nil {
		t.Fatal(err)
	}
	page, err := io.ReadAll(compressed)
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// runScript runs a maintainer script on a host whose gateway is active. Its commands only print themselves, unless fakes
// defines them again.
func runScript(t *testing.T, fakes string, nameAndArgs ...string) string {
	t.Helper()
	const printing = `getent() { :; }; sttcp() { [ "$1" = check ] || echo sttcp "$@"; }
		rm() { echo rm "$@"; }; systemctl() { [ "$1" = -q ] || echo "$@"; }`
	script := printing + "\n" + fakes + "\n" + strings.ReplaceAll(string(contents(t, "package/"+nameAndArgs[0])), "/run/systemd/system", "/")
	out, err := exec.Command("sh", append([]string{"-c", script}, nameAndArgs...)...).CombinedOutput()
	if err != nil {
		t.Errorf("%v: %v\n%s", nameAndArgs, err, out)
	}
	return strings.TrimSpace(string(out))
}

// TestMaintainerScripts checks what the scripts do with the arguments of dpkg (words) and of rpm (numbers).
// Above all, no step of an upgrade may stop the gateway.
func TestMaintainerScripts(t *testing.T) {
	const stopsResync = "stop sttcp-resync@*\ndisable sttcp-resync@.service\n"
	for want, calls := range map[string][]string{
		"daemon-reload\nreload sttcp\ntry-restart sttcp-resync@*": {"postinst configure", "postinst configure 0.2.0-1", "postinst 1", "postinst 2"},
		stopsResync + "disable --now sttcp\nsttcp cleanup":        {"prerm remove", "prerm 0"},
		"daemon-reload": {"postrm remove", "postrm 0"},
		"rm -rf /etc/sttcp /run/sttcp /var/lib/sttcp": {"postrm purge"},
		"": {"prerm upgrade 0.1.1-1", "prerm 1", "postrm upgrade 0.1.1-1", "postrm 1", "postinst abort-upgrade 0.1.1-1"},
	} {
		for _, call := range calls {
			if got := runScript(t, "", strings.Fields(call)...); got != want {
				t.Errorf("%s runs %q, want %q", call, got, want)
			}
		}
	}
}

// TestPostinst checks that an upgrade explains why the old program still runs if the configuration has an error.
func TestPostinst(t *testing.T) {
	out := runScript(t, `sttcp() { echo unknown key; return 1; }`, "postinst", "configure")
	for _, want := range []string{"unknown key", "the old program still runs", "systemctl reload sttcp"} {
		if !strings.Contains(out, want) {
			t.Errorf("%q, want %q", out, want)
		}
	}
}
