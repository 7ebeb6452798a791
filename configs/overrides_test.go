package configs

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

// loadWithFlags loads a file as a command with these arguments does.
func loadWithFlags(t *testing.T, path string, args ...string) (*Config, error) {
	t.Helper()
	flags := pflag.NewFlagSet("sttcp", pflag.ContinueOnError)
	AddFlags(flags)
	if err := flags.Parse(args); err != nil {
		t.Fatal(err)
	}
	file, err := ReadFile(path, flags)
	if err != nil {
		return nil, err
	}
	return Parse(path, file.Text, HostChecks{}, file.Overrides...)
}

// invocation is the circumstances of a command that reads the example of a cluster.
type invocation struct {
	keys            string // appended to the file
	environmentFile string
	environment     string // NAME=VALUE, separated by blanks
	flags           string // separated by blanks
}

// load loads the file as sttcp.yaml in a new working directory. The environment remains until the test ends.
func (i invocation) load(t *testing.T) (*Config, error) {
	t.Helper()
	dir := t.TempDir()
	files := map[string]string{"sttcp.yaml": clusterExample + i.keys}
	if i.environmentFile != "" {
		files["sttcp.env"] = i.environmentFile
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	for setting := range strings.FieldsSeq(i.environment) {
		variable, value, _ := strings.Cut(setting, "=")
		t.Setenv(variable, value)
	}
	return loadWithFlags(t, "sttcp.yaml", strings.Fields(i.flags)...)
}

func (i invocation) mustLoad(t *testing.T) *Config {
	t.Helper()
	c, err := i.load(t)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// clusterExample is a file that all nodes share.
const clusterExample = `cluster:
  voters: [g1, g2, g3, g4, g5]
  secret_file: /key
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100, interface: eth0}]
    services: [{name: web, ports: [80], legs: 1, servers: [{name: s1, address: 10.9.0.11}]}]
`

func TestPrecedence(t *testing.T) {
	const file, environmentFile, environment = "node: {name: g1}", "STTCP_NODE_NAME=g2", "STTCP_NODE_NAME=g3"
	for want, i := range map[string]invocation{
		"g1": {file, "", "", ""},
		"g2": {file, environmentFile, "", ""},
		"g3": {file, environmentFile, environment, ""},
		"g4": {file, environmentFile, environment, "--node-name g4"},
		"g5": {file, environmentFile, environment, "--set node.name=g1 --set node.name=g5 --node-name g4"},
	} {
		t.Run(want, func(t *testing.T) {
			if node := i.mustLoad(t).Node; node.Name != want || node.Role != RoleGateway {
				t.Errorf("node %+v", node)
			}
		})
	}
}

// TestEveryKeyCanBeOverridden sets each key by its variable, and expects the same as from a file with these keys.
func TestEveryKeyCanBeOverridden(t *testing.T) {
	want, err := Parse("all.yaml", []byte(`
node: {name: w1, role: witness, run_dir: /r, state_dir: /s, bpf_dir: /b}
cluster: {gossip: "10.0.0.1:1", link: "[fd00::1]:2", join: ["a:1", "[fd00::2]:1"], voters: [w1, g1], secret_file: /k,
  timing: {heartbeat: 1s, lease: 9s}}
admin: {listen: "h:1", token_file: /t, metrics: ""}
drain: 1m
log: {level: debug, format: json, connections: "off"}
`+clusterExample[strings.Index(clusterExample, "virtual_ips"):]), HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	got := invocation{environment: `STTCP_NODE_NAME=w1 STTCP_NODE_ROLE=witness STTCP_NODE_RUN_DIR=/r STTCP_NODE_STATE_DIR=/s
		STTCP_NODE_BPF_DIR=/b STTCP_CLUSTER_GOSSIP=10.0.0.1:1 STTCP_CLUSTER_LINK=[fd00::1]:2 STTCP_CLUSTER_JOIN=a:1,[fd00::2]:1
		STTCP_CLUSTER_VOTERS=w1,g1 STTCP_CLUSTER_SECRET_FILE=/k STTCP_CLUSTER_TIMING=wan STTCP_CLUSTER_TIMING_LEASE=9s
		STTCP_ADMIN_LISTEN=h:1
		STTCP_ADMIN_TOKEN_FILE=/t STTCP_ADMIN_METRICS= STTCP_DRAIN=1m STTCP_LOG_LEVEL=debug STTCP_LOG_FORMAT=json
		STTCP_LOG_CONNECTIONS=off`}.mustLoad(t)
	if got.Overrides = nil; !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v, %+v\nwant %+v, %+v", got, got.Cluster, want, want.Cluster)
	}
}

func TestOverriddenTiming(t *testing.T) {
	i := invocation{environment: "STTCP_NODE_NAME=g1 STTCP_CLUSTER_TIMING_LEASE=2s"}
	if got := i.mustLoad(t).Cluster.Timing; got != (Timing{timings["lan"].Heartbeat, 2 * time.Second}) {
		t.Errorf("one key of the default: %+v", got)
	}
	i.flags = "--set cluster.timing=fast"
	if got := i.mustLoad(t).Cluster.Timing; got != timings["fast"] {
		t.Errorf("a flag with a preset: %+v", got)
	}
}

func TestErrorsNameTheOverride(t *testing.T) {
	const named = "node: {name: g1, role: gateway}"
	for want, i := range map[string]invocation{
		`STTCP_NODE_ROLE: node.role: expected gateway or witness, found "boss"`: {keys: named, environment: "STTCP_NODE_ROLE=boss"},
		`STTCP_NODE_NAME: node.name: expected a name`:                           {keys: named, environment: "STTCP_NODE_NAME="},
		`sttcp.env: STTCP_DRAIN: drain: expected a duration`:                    {keys: named, environmentFile: "STTCP_DRAIN=5"},
		`--node-role: node.role: expected gateway or witness`:                   {keys: named, flags: "--node-role boss"},
		`--set: cluster.join[1]: expected HOST:PORT`:                            {keys: named, flags: "--set cluster.join=a:1,b"},
		`--set: cluster.voters[1]: g1 is already used in --set`:                 {keys: named, flags: "--set cluster.voters=g1,g1"},
		`--set: cluster.link: 0.0.0.0:7946 has the port of cluster.gossip`:      {keys: named, flags: "--set cluster.link=0.0.0.0:7946"},
		`--set node.colour: unknown key`:                                        {keys: named, flags: "--set node.colour=red"},
		`--set virtual_ips: unknown key`:                                        {keys: named, flags: "--set virtual_ips=front"},
		`--set drain: expected KEY=VALUE`:                                       {keys: named, flags: "--set drain"},
		`STTCP_NODE_NAMES: unknown key`:                                         {keys: named, environment: "STTCP_NODE_NAMES=g2"},
		`STTCP_NODE: unknown key`:                                               {keys: named, environment: "STTCP_NODE=g2"},
		`sttcp.env: STTCP_LOG_LEVELS: unknown key`:                              {keys: named, environmentFile: "STTCP_LOG_LEVELS=info"},
		`sttcp.env:1: expected = after the name`:                                {keys: named, environmentFile: "STTCP_NODE_NAME g1"},
		`sttcp.yaml:8: node.role: expected gateway or witness`:                  {keys: "node: {role: boss}", flags: "--node-name g1"},
		`sttcp.yaml:8: node: expected a map`:                                    {keys: "node: g1", flags: "--node-name g1"},
		`or correct node.name in STTCP_NODE_NAME`:                               {environment: "STTCP_NODE_NAME=g9"},
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := i.load(t); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
				t.Errorf("error %q", err)
			}
		})
	}
}

func TestOtherVariablesAreIgnored(t *testing.T) {
	c := invocation{
		keys:            "node: {name: g1}",
		environmentFile: "# a comment\nGOMAXPROCS=2\n",
		environment:     "STTCP=/bin/sttcp STTCP_BIN=/bin/sttcp STTCP_SEED=7 STTCP_FULL=1 STTCP_LOGIN=me NODE_NAME=g2",
	}.mustLoad(t)
	if len(c.Overrides) > 0 {
		t.Errorf("overrides %v", c.Overrides)
	}
}

// TestHashIgnoresOverridesOfOneNode also checks that an override of a key that all nodes must share changes the hash.
func TestHashIgnoresOverridesOfOneNode(t *testing.T) {
	want := invocation{keys: "node: {name: g1}"}.mustLoad(t).Hash()
	own := "--node-name g2 --node-role witness --set cluster.gossip=10.9.0.2:1 --set cluster.link=10.9.0.2:2 " +
		"--set cluster.join=10.9.0.1:1 --set cluster.secret_file=/other --set admin.metrics= --set log.level=debug"
	if c := (invocation{flags: own}).mustLoad(t); c.Hash() != want || !slices.Contains(c.Cluster.Join, "10.9.0.1:1") {
		t.Errorf("the keys of one node change the hash, or are not set: %+v", c.Cluster)
	}
	if (invocation{flags: own + " --set cluster.timing=fast"}).mustLoad(t).Hash() == want {
		t.Error("another timing has the same hash")
	}
}

// FuzzOverride checks that no value of a key and no file makes Parse panic.
func FuzzOverride(f *testing.F) {
	for i := range overridableKeys {
		f.Add(clusterExample, uint(i), "g1,,g2")
		f.Add("{node: , cluster: {timing: []}, admin: {}, log: x}", uint(i), "1s")
	}
	f.Fuzz(func(t *testing.T, file string, index uint, value string) {
		o := Override{overridableKeys[index%uint(len(overridableKeys))], value, "--set"}
		if c, err := Parse("fuzz.yaml", []byte(file), HostChecks{}, o); (c == nil) == (err == nil) {
			t.Errorf("configuration %v with error %v", c, err)
		}
	})
}

// TestUnitReadsEnvironmentFile checks that systemd reads the same file as the commands, and starts without it.
func TestUnitReadsEnvironmentFile(t *testing.T) {
	const line = "\nEnvironmentFile=-/etc/sttcp/sttcp.env\n"
	if !strings.Contains(string(contents(t, "package/sttcp.service")), line) {
		t.Errorf("the unit lacks %q", line)
	}
}
