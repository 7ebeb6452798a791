package membership

import (
	"log/slog"
	"net/netip"
	"path/filepath"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
)

func TestStoredAddresses(t *testing.T) {
	const name = "w1.test"
	open := func(dir string) *seedList {
		cfg := &configs.Config{Node: configs.Node{StateDir: dir}, Cluster: &configs.Cluster{Join: []string{name + ":7946"}}}
		return newSeedList(cfg, slog.Default())
	}
	write := func(t *testing.T, dir string) {
		s := open(dir)
		s.resolved[name] = []netip.Addr{netip.MustParseAddr("10.9.0.3"), netip.MustParseAddr("fd00::3")}
		labtest.Must(t, s.save())
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		fixtures.Compare(t, fixtures.Content(t, filepath.Join(dir, "join")), open(dir).resolved)
	})
}
