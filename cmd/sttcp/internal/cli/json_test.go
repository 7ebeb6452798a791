package cli

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/e2e/harness/golden"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/streams/compare"
)

// jsonCalls has the command line for each golden file in testdata/json, without --json and --socket.
var jsonCalls = map[string]string{
	"check":                "check --no-host -c testdata/json/modes.yaml",
	"check-failed":         "check --no-host -c testdata/json/broken.yaml",
	"cleanup":              "cleanup",
	"compare":              "compare web",
	"connections":          "connections",
	"connections-watch":    "connections --watch",
	"connections-failover": "connections failover 10.8.0.10:5000",
	"connections-kill":     "connections kill --service web --yes",
	"events":               "events",
	"events-watch":         "events --watch",
	"reload":               "reload",
	"resync":               "resync web --copy true",
	"server-drain":         "server drain s1 --timeout 1s",
	"server-maint":         "server maint s2",
	"server-promote":       "server promote s2 --yes",
	"server-ready":         "server ready s1 --yes",
	"server-ready-refused": "server ready s2",
	"servers":              "servers",
	"servers-watch":        "servers --watch",
	"service-freeze":       "service freeze web",
	"service-thaw":         "service thaw web",
	"status":               "status",
	"status-watch":         "status --watch",
	"switchover":           "switchover back",
}

// TestEachJSONHasGoldenFile fails for a command with --json that jsonCalls does not run, or does not also run with its --watch.
func TestEachJSONHasGoldenFile(t *testing.T) {
	type form struct {
		command   *cobra.Command
		isWatched bool
	}
	root, isCovered := Commands(), map[form]bool{}
	for _, line := range jsonCalls {
		cmd, flags, err := root.Find(strings.Fields(line))
		labtest.Must(t, err)
		isCovered[form{cmd, slices.Contains(flags, "--watch")}] = true
	}
	for all := []*cobra.Command{root}; len(all) > 0; all = append(all[1:], all[0].Commands()...) {
		switch cmd := all[0]; {
		case cmd.Flag("json") == nil:
		case !isCovered[form{cmd, false}]:
			t.Errorf("%s --json has no golden file; add it to jsonCalls", cmd.CommandPath())
		case cmd.Flag("watch") != nil && !isCovered[form{cmd, true}]:
			t.Errorf("%s --json --watch has no golden file; add it to jsonCalls", cmd.CommandPath())
		}
	}
}

var (
	randomLogID = regexp.MustCompile(`("log": ?")\w+`)
	// An escaped character is usually an enum that was converted to a string. The escape character belongs to an event of eventful.
	escapedCharacter = regexp.MustCompile(`\\u\w{4}`)
)

// TestJSON compares each output of --json with its golden file. Operators' scripts depend on the keys and their values.
func TestJSON(t *testing.T) {
	for name, line := range jsonCalls {
		t.Run(name, func(t *testing.T) {
			out := randomLogID.ReplaceAllString(runWithJSON(t, strings.Fields(line)), "${1}ID")
			golden.File(t, filepath.Join("testdata/json", name+".json"), out)
			if escaped := escapedCharacter.FindString(strings.ReplaceAll(out, `\u001b[2J`, "")); escaped != "" {
				t.Errorf("the output contains %s", escaped)
			}
		})
	}
}

// runWithJSON returns the output of a command for an obligingNode. With --watch, that is the first update.
func runWithJSON(t *testing.T, args []string) string {
	dir, err := os.MkdirTemp("", "json") // the path of t.TempDir can be too long for a socket
	labtest.Must(t, err)
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "admin.sock")
	node, err := admin.Serve(&obligingNode{}, admin.Options{
		Network: "unix", Address: socket, Log: slog.New(slog.DiscardHandler), Events: eventful(), ConfigFile: "/etc/sttcp/sttcp.yaml",
	})
	labtest.Must(t, err)
	defer closeNode(t, node)
	if cmd, _, _ := Commands().Find(args); cmd.Flag("socket") != nil {
		args = append(args, "--socket", socket)
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if args[0] == "resync" { // it prints its result only when it is stopped
		cancel()
	}
	out := &pages{turn: func(int) { cancel() }}
	a := newApp(out, t.Output())
	a.cleanUp = func(configs.Node, *slog.Logger) ([]string, error) {
		return []string{"the virtual IP 10.9.0.100/24"}, nil
	}
	a.run(ctx, append(args, "--json"))
	return strings.Join(out.all, "")
}

// obligingNode is a fakeNode that carries out the commands which fakeNode refuses.
type obligingNode struct {
	fakeNode
	hasReloaded atomic.Bool
}

func (n *obligingNode) Reload() error {
	n.hasReloaded.Store(true)
	return nil
}

func (n *obligingNode) Status() admin.Status {
	st := n.fakeNode.Status()
	if n.hasReloaded.Load() {
		st.Started = at.Add(time.Minute)
	}
	return st
}

func (*obligingNode) FailOver(context.Context, uint64) (ops.Failover, error) {
	return ops.Failover{Service: "web", Client: "10.8.0.10:5000", From: "s2", To: "s1", Backup: "s2"}, nil
}

func (*obligingNode) Compare(_ context.Context, service string) (admin.ResponseComparison, error) {
	return admin.ResponseComparison{
		Service: service, Protocol: configs.ProtocolHTTP, Masks: []string{`Date: (?P<masked>.*)`},
		Samples: []compare.DifferenceSample{{
			At: at, Client: "10.8.0.10:5000", Place: "header Server", Servers: [2]string{"s1", "s2"},
			Text: [2][]byte{[]byte("Server: one\r\n"), []byte("Server: two\r\n")},
		}},
	}, nil
}
