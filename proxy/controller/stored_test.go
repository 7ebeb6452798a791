package controller

import (
	"path/filepath"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/servers"
)

// filledDecisions returns valid decisions with every field, and a group for each failure code and admin state.
func filledDecisions() servers.PersistentState {
	all := fixtures.Filled[servers.PersistentState]()
	group := func(down servers.FailureCode, state servers.AdminState) servers.Decisions {
		d := fixtures.Filled[servers.Decisions]()
		for _, d := range []*servers.Decisions{&d, d.BeforeEdit} {
			d.Servers = append(d.Servers, d.Servers[0])
			d.Services[0].Programs = append(d.Services[0].Programs, all.Stale[0].Location)
			d.Primary = 1
			d.Servers[0].AdminState, d.Servers[1].AdminState = state, servers.Ready
			d.Servers[0].Programs[0].AdminState = state
			d.Servers[0].Programs[0].Down = down
		}
		return d
	}
	all.Groups, all.Prev = nil, []servers.Decisions{group(servers.CheckFailed, servers.Maint)}
	for _, down := range []servers.FailureCode{
		servers.CheckRefused, servers.CheckUnreachable, servers.CheckSilent, servers.CheckDeclined, servers.Hanging, servers.NotChecked,
	} {
		all.Groups = append(all.Groups, group(down, servers.Drain))
	}
	return all
}

func TestStoredDecisions(t *testing.T) {
	write := func(t *testing.T, dir string) {
		f, err := openDecisions(configs.Node{StateDir: dir})
		labtest.Must(t, err)
		content, err := filledDecisions().Encode()
		labtest.Must(t, err, f.file.Write(content), f.file.Close())
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		stored, node := fixtures.Content(t, filepath.Join(dir, "servers")), configs.Node{StateDir: dir}
		f, err := openDecisions(node)
		labtest.Must(t, err)
		labtest.Must(t, CheckDecisions(node), f.read(node, nil), f.file.Close())
		// Version 0.4 drained a server that hangs, and marked it with this key. Now such a server is only down, as its key "down" says.
		fixtures.Compare(t, stored, f.inherited, "programs.hangs")

		// Compare does not notice if two fields swap their keys.
		server := f.inherited.Groups[0].Servers[0]
		for field, why := range map[string]*servers.TimedReason{
			"Servers.Stale": server.Stale, "Servers.Diverged": server.Diverged, "Servers.Missed": server.Missed,
			"Programs.Stale": server.Programs[0].Stale, "Programs.Drift": server.Programs[0].Drift, "Programs.Loss": server.Programs[0].Loss,
		} {
			if why == nil || !strings.Contains(why.Reason, field) {
				t.Errorf("%s is %+v", field, why)
			}
		}
	})
}
