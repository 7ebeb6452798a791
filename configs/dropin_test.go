package configs

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/snippet"
)

const frontWithoutServices = "virtual_ips:\n  - {name: front, addresses: [{address: 10.9.0.100, interface: eth0}]}\n"

var webService, mailService = flowService("web", 7000), flowService("mail", 7001)

func flowService(name string, port int) string {
	return fmt.Sprintf("{name: %s, ports: [%d], legs: 1, servers: [{name: s1, address: 10.9.0.11}]}", name, port)
}

// onHost returns a file with top-level services, which begin on line 2.
func onHost(services ...string) string {
	return "services:\n  - " + strings.Join(services, "\n  - ") + "\n"
}

// inFront returns a drop-in file with services for the virtual IP front, which begin on line 4.
func inFront(services ...string) string {
	return "virtual_ips:\n  - name: front\n    services:\n      - " + strings.Join(services, "\n      - ") + "\n"
}

// dropIns maps the names of drop-in files to their texts.
type dropIns map[string]string

// writeFiles writes sttcp.yaml and its drop-in files to a new working directory.
func writeFiles(t *testing.T, main string, files dropIns) {
	t.Helper()
	t.Chdir(t.TempDir())
	labtest.Must(t, os.WriteFile("sttcp.yaml", []byte(main), 0o600))
	labtest.Must(t, os.Mkdir("sttcp.d", 0o700))
	for name, text := range files {
		labtest.Must(t, os.WriteFile(filepath.Join("sttcp.d", name), []byte(text), 0o600))
	}
}

func readFiles(t *testing.T) *File {
	t.Helper()
	f, err := ReadWithoutOverrides("sttcp.yaml")
	labtest.Must(t, err)
	return f
}

func parseFiles(t *testing.T, main string, files dropIns) (*Config, error) {
	t.Helper()
	writeFiles(t, main, files)
	return readFiles(t).Parse("sttcp.yaml", HostChecks{})
}

func TestDropInsAddServices(t *testing.T) {
	for name, c := range map[string]struct {
		main  string
		files dropIns
		want  string
	}{
		"to the host":         {onHost(webService), dropIns{"a.yaml": onHost(mailService)}, "host/web host/mail"},
		"to a virtual IP":     {base, dropIns{"a.yaml": inFront(mailService)}, "front/web front/mail"},
		"to both":             {frontWithoutServices, dropIns{"a.yaml": onHost(mailService) + inFront(webService)}, "front/web host/mail"},
		"ordered by name":     {"services: []", dropIns{"9.yaml": onHost(webService), "10.yaml": onHost(mailService)}, "host/mail host/web"},
		"an empty main file":  {"# see sttcp.d", dropIns{"a.yaml": onHost(webService)}, "host/web"},
		"a key without value": {"services:", dropIns{"a.yaml": onHost(webService)}, "host/web"},
		"no service yet":      {frontWithoutServices, nil, ""},
		"an empty list":       {frontWithoutServices, dropIns{"a.yaml": "virtual_ips: [{name: front, services: []}]"}, ""},
		"no value, no file":   {strings.Replace(frontWithoutServices, "]}", "], services: }", 1), nil, ""},
		"empty files":         {base, dropIns{"a.yaml": "", "b.yaml": "---\n# later", "c.yaml": "services: []"}, "front/web"},
		"saved on Windows":    {"", dropIns{"a.yaml": "\ufeffservices:\r\n  - " + webService}, "host/web"},
		"anchors":             {"x-a: 1", dropIns{"a.yaml": "x-a: &a " + webService + "\n" + onHost("{<<: *a, name: other}")}, "host/other"},
		"leftovers":           {base, dropIns{"a.yaml~": "[", ".a.yaml": "[", "a.yaml.dpkg-old": "[", "README": "["}, "front/web"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, err := parseFiles(t, c.main, c.files)
			labtest.Must(t, err)
			var got []string
			for v, s := range cfg.Services() {
				got = append(got, v.Name+"/"+s.Name)
			}
			equal(t, "services", strings.Join(got, " "), c.want)
		})
	}
}

func TestErrorsNameTheirFile(t *testing.T) {
	with := func(keys string) string { return strings.Replace(mailService, "legs: 1", "legs: 1, "+keys, 1) }
	for text, want := range map[string]string{
		inFront(with("maxconn: many")):           "sttcp.d/b.yaml:4: virtual_ips[0].services[0].maxconn: expected a whole number",
		onHost(with("colour: red")):              "sttcp.d/b.yaml:2: services[0].colour: unknown key",
		onHost(mailService, "{name: x}"):         "sttcp.d/b.yaml:3: services[1].ports: is missing",
		onHost(mailService, ""):                  "sttcp.d/b.yaml:3: services[1]: has no value",
		onHost(with("tls: {cert: c, key: /k}")):  "sttcp.d/b.yaml:2: services[0].tls.cert: expected an absolute path",
		onHost(webService):                       "sttcp.d/b.yaml:2: services[0].name: web is already used in sttcp.yaml:6",
		inFront(flowService("other", 9)):         "sttcp.d/b.yaml:4: virtual_ips[0].services[0].ports[0]: 9 overlaps 9 in sttcp.d/a.yaml:4",
		onHost(mailService, mailService):         "sttcp.d/b.yaml:3: services[1].name: mail is already used on line 2",
		"\nservices: [":                          "sttcp.d/b.yaml:2: not valid YAML",
		onHost("*shared"):                        "sttcp.d/b.yaml:2: not valid YAML: an alias has no anchor before it in this file",
		"- " + mailService:                       "sttcp.d/b.yaml:1: expected a key such as services:",
		"services: " + mailService:               "sttcp.d/b.yaml:1: services: expected a list",
		"log: {level: debug}":                    "sttcp.d/b.yaml:1: log: a file in sttcp.d only adds services",
		frontWithoutServices:                     "sttcp.d/b.yaml:2: virtual_ips[0].addresses: a file in sttcp.d only adds services",
		"virtual_ips: [front]":                   "sttcp.d/b.yaml:1: virtual_ips[0]: expected the name of a virtual IP and its services",
		"virtual_ips: [{name: b, services: []}]": `sttcp.d/b.yaml:1: virtual_ips[0].name: sttcp.yaml has no virtual IP "b"`,
	} {
		_, err := parseFiles(t, base+"x-shared: &shared 1\n", dropIns{"a.yaml": inFront(flowService("discard", 9)), "b.yaml": text})
		if err == nil || !strings.Contains("\n"+err.Error(), "\n"+want) {
			t.Errorf("got %v, want %q, for\n%s", err, want, text)
		}
	}
}

func TestErrorsOfAllFilesAreListed(t *testing.T) {
	_, err := parseFiles(t, top("colour: red"), dropIns{"a.yaml": onHost("7"), "b.yaml": onHost("8")})
	places := regexp.MustCompile(`(?m)^[^:]+`).FindAllString(fmt.Sprint(err), -1)
	equal(t, "files", places, []string{"sttcp.yaml", "sttcp.d/a.yaml", "sttcp.d/b.yaml"})
}

func TestWarningsNameTheirDropIn(t *testing.T) {
	cfg, err := parseFiles(t, "", dropIns{"a.yaml": onHost("{name: tls, ports: [443], legs: 2, stateful: false, " + two + "}")})
	labtest.Must(t, err)
	if got := strings.Join(cfg.LikelyMistakes, "\n"); !strings.HasPrefix(got, "sttcp.d/a.yaml:2: service tls: port 443") {
		t.Errorf("got %q", got)
	}
}

// TestUnreadableDropIns checks that no service is left out silently, and that commands still find the node.
func TestUnreadableDropIns(t *testing.T) {
	const path = "sttcp.d/a.yaml"
	large := bytes.Repeat([]byte("#\n"), MaxFileSize/2)
	for want, create := range map[string]func() error{
		path + ": cannot be read: no such file":        func() error { return os.Symlink("gone", path) },
		path + ": cannot be read: is a directory":      func() error { return os.Mkdir(path, 0o700) },
		path + ": cannot be read: it is a pipe":        func() error { return unix.Mkfifo(path, 0o600) },
		path + ": with this file, the configuration":   func() error { return os.WriteFile(path, large, 0o600) },
		"sttcp.d/a.yml: only files whose names end in": func() error { return os.WriteFile("sttcp.d/a.yml", nil, 0o600) },
		"sttcp.d: cannot be read: no such file":        func() error { return errors.Join(os.Remove("sttcp.d"), os.Symlink("gone", "sttcp.d")) },
	} {
		writeFiles(t, base, nil)
		labtest.Must(t, create())
		f := readFiles(t)
		if _, err := f.Parse("sttcp.yaml", HostChecks{}); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
		address, _, _ := f.FindAdmin()
		equal(t, "the admin socket", address, "/run/sttcp/admin.sock")
	}
}

// TestDropInsDoNotChangeTheHash checks that the nodes of a cluster agree, however their services are divided among files.
func TestDropInsDoNotChangeTheHash(t *testing.T) {
	cfg, err := parseFiles(t, onHost(webService), dropIns{"a.yaml": onHost(mailService)})
	labtest.Must(t, err)
	equal(t, "hash", cfg.Hash(), parse(t, onHost(webService, mailService)).Hash())
}

// TestFileKeepsItsDropIns checks what a rollback needs: the File of the running daemon does not depend on the disk.
func TestFileKeepsItsDropIns(t *testing.T) {
	writeFiles(t, "", dropIns{"a.yaml": onHost(webService)})
	var encoded bytes.Buffer
	var restored File
	labtest.Must(t, errors.Join(gob.NewEncoder(&encoded).Encode(readFiles(t)), os.RemoveAll("sttcp.d"), gob.NewDecoder(&encoded).Decode(&restored)))
	if cfg, err := restored.Parse("sttcp.yaml", HostChecks{}); err != nil || cfg.Service("web") == nil {
		t.Errorf("the service is missing: %v", err)
	}
}

func TestKeysForAnchors(t *testing.T) {
	const anchors = "x-servers: &pair [{name: s1, address: 10.9.0.11}]\nx-usual: &usual {legs: 1, servers: *pair}\nx-empty:\n"
	equal(t, "hash", parse(t, anchors+onHost("{<<: *usual, name: web, ports: [7000]}")).Hash(), parse(t, onHost(webService)).Hash())
}

// TestFilesPage loads the examples of docs/OPERATIONS.md as drop-in files, and validates them with the schema.
func TestFilesPage(t *testing.T) {
	snippets, err := snippet.Read("../docs/OPERATIONS.md")
	labtest.Must(t, err)
	main, services := strings.Replace(sub("[80]", "[7]"), "name: web", "name: echo", 1), 0
	for _, s := range snippets {
		if s.Language != "yaml" || strings.HasPrefix(s.Text, "# on ") { // TestRecipes carries out the steps
			continue
		}
		f := File{Text: []byte(main), DropIns: []DropIn{{Name: s.Place, Text: []byte(s.Text)}}}
		cfg, err := f.Parse("sttcp.yaml", HostChecks{})
		labtest.Must(t, errors.Join(err, validate(t, s.Text)))
		for _, v := range cfg.VirtualIPs {
			services += len(v.Services)
		}
		services-- // that of the main file
	}
	equal(t, "the services of the examples", services, 4)
}

var errorOfFile = regexp.MustCompile(`^(f|sttcp\.d/[ab])\.yaml:[1-9][0-9]*: [^\n]+$`)

// FuzzDropIns checks that each error is one line that names a file, and that Parse never panics.
func FuzzDropIns(f *testing.F) {
	f.Add(base, inFront(mailService), onHost(webService))
	f.Add(frontWithoutServices, "x-a: &a "+webService+"\n"+inFront("*a"), "")
	f.Add("services: 1\nvirtual_ips: [1, {name: front, services: {}}]", inFront(mailService), onHost(webService))
	f.Fuzz(func(t *testing.T, main, a, b string) {
		file := File{Text: []byte(main), DropIns: []DropIn{{Name: "a.yaml", Text: []byte(a)}, {Name: "b.yaml", Text: []byte(b)}}}
		_, err := file.Parse("f.yaml", HostChecks{})
		all, _ := errors.AsType[Errors](err)
		if err != nil && len(all) == 0 || slices.ContainsFunc(all, func(s string) bool { return !errorOfFile.MatchString(s) }) {
			t.Errorf("bad error %q", err)
		}
	})
}
