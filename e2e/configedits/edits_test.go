// Package configedits edits each key of the configuration under traffic, on one gateway and on a cluster in either order of its nodes.
// After each edit, one of these must hold:
//
//   - The nodes have the picture (snapshot_test.go) of nodes in another lab that have started with the new file, and have got
//     the same decisions from an operator. Connections that the edit does not concern have continued.
//   - docs/OPERATIONS.md says that a reload cannot change the key. The refusal names the key and the documented remedy, and
//     nothing has changed. If the remedy is a restart, the test carries it out, and then the first rule applies.
//
// testdata/rows.yaml has the edits. By default only a sample runs. STTCP_FULL=1 runs every row on one layout, together with
// other rows. STTCP_FULL=all runs every row on both layouts, and alone on one gateway:
//
//	STTCP_FULL=all go test -run 'TestEdits/gateway/service.legs' ./e2e/configedits
package configedits

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/support/wait"
)

func TestEdits(t *testing.T) {
	labtest.NeedRoot(t)
	shared, remedies := writeFiles(t), readRemedies(t)
	rows := slices.DeleteFunc(readRows(t), func(r row) bool { return !r.Sample && !labtest.Full() })
	for _, on := range []layout{inCluster, oneGateway} {
		for _, b := range batches(t, rows, on, remedies) {
			t.Run(fmt.Sprint(on, "/", b), func(t *testing.T) {
				t.Parallel()
				files := b.files(t, on)
				e := editor{world: startWorld(t, shared, files[0]), row: b[0], remedy: remedies[b[0].key], traffic: traffic{}}
				e.run(files, on)
			})
		}
	}
}

// editor carries out the edits of a batch.
type editor struct {
	*world
	row     row    // the first one; a row with Ends or a remedy is the only one
	remedy  remedy // "": a reload changes the key
	traffic traffic
}

// run goes through the files and back to the first one, once for each order of the nodes.
func (e *editor) run(files []file, on layout) {
	defer e.traffic.stop(e.Ctx, func(string) bool { return true })
	e.renewTraffic()
	orders := []order{activeLast}
	if on == inCluster {
		orders = append(orders, activeFirst)
	}
	for _, in := range orders {
		for _, next := range slices.Concat(files[1:], files[:1]) {
			e.Logf("%s, to %.200s", in, fmt.Sprint(next.values))
			e.edit(next, in)
		}
	}
	if on == inCluster { // the standby must have followed the edits too
		e.switchOver()
		var terminated []string // their connections end with a switchover
		for _, t := range e.targets() {
			if t.HasTermination() {
				terminated = append(terminated, t.Name)
			}
		}
		e.Must(e.traffic.check(e.Ctx, terminated))
		e.traffic.stop(e.Ctx, e.isConcerned)
		e.renewTraffic()
	}
}

func (e *editor) edit(next file, in order) {
	isFixed := e.remedy != "" && e.meaning(next) != e.meaning(e.file)
	if isFixed {
		e.checkRefusal(next)
	}
	switch {
	case !isFixed:
		e.apply(next, in, e.reload)
	case e.remedy == restart:
		e.apply(next, in, e.restart)
	default:
		return // a stop and a start are a fresh start
	}
	e.Must(e.traffic.check(e.Ctx, e.row.Ends))
	e.traffic.stop(e.Ctx, e.isConcerned) // older connections keep their legs and workers, which a fresh start lacks
	if e.bringBackStale() {              // a stale machine leaves the bystanders too, whose connections must go on without a backup
		e.Must(e.traffic.check(e.Ctx, e.row.Ends))
		e.traffic.stop(e.Ctx, isBystander)
	}
	e.checkLikeFresh()
	e.renewTraffic()
}

func (e *editor) isConcerned(service string) bool {
	return !isBystander(service) || slices.Contains(e.row.Ends, service)
}

// meaning returns a text that is the same for two files if they differ only by defaults that one of them spells out.
func (e *editor) meaning(f file) string {
	cfg, err := f.parse("g1")
	e.Must(err)
	text, err := json.Marshal(cfg)
	e.Must(err)
	return fmt.Sprint(string(text), cfg.Warnings)
}

// checkRefusal checks that each gateway refuses a file, and stays as it is.
func (e *editor) checkRefusal(next file) {
	for _, g := range e.Gateways {
		started := e.status(g).Started
		e.write(g, next)
		err := g.Admin.Reload(e.Ctx, admin.ReloadRequest{}) // the command would search the node by the new file
		refusal := fmt.Sprint(err)
		if !strings.Contains(refusal, "cannot change "+e.row.key+" ") || !strings.Contains(refusal, string(e.remedy)) {
			e.Fatalf("docs/OPERATIONS.md says that the key needs %q, but the reload of %s says: %v", e.remedy, g.Host.Name, err)
		}
		e.write(g, e.file)
		if !e.status(g).Started.Equal(started) {
			e.Fatalf("%s has replaced its daemon despite the refusal", g.Host.Name)
		}
	}
	e.Must(e.traffic.check(e.Ctx, nil))
	e.checkLikeFresh()
}

// freshPictures has the picture of each fresh start so far, by its file and its decisions.
var freshPictures sync.Map

// checkLikeFresh waits until the nodes have the picture of a fresh start with their file and their decisions.
func (e *editor) checkLikeFresh() {
	e.Helper()
	var fresh *world // nil while the pictures of earlier fresh starts suffice
	compare := func() error {
		made, err := e.decisions()
		if err != nil {
			return err
		}
		key := e.meaning(e.file) + fmt.Sprint(made)
		want, isKnown := freshPictures.Load(key)
		if !isKnown {
			if fresh == nil {
				fresh = startWorld(e.T.T, e.shared, e.file)
			}
			if want, err = fresh.pictureAfter(made); err != nil {
				return fmt.Errorf("fresh start: %w", err)
			}
		}
		got, err := e.picture()
		if err = cmp.Or(err, e.withoutEnded(got).compare(e.withoutEnded(want.(stateSnapshot)))); err == nil {
			freshPictures.LoadOrStore(key, want)
		}
		return err
	}
	err := compare()
	for began := time.Now(); err != nil && time.Since(began) < stepLimit; err = compare() {
		wait.Sleep(e.Ctx, time.Since(began)/2+pace) // a picture is too expensive for lab.Until
	}
	e.Must(err)
	if fresh != nil {
		fresh.close()
	}
}

// withoutEnded leaves out the counts of failed connections if the row's edits may end some. A fresh start has had none to end.
func (e *editor) withoutEnded(p stateSnapshot) stateSnapshot {
	return slices.DeleteFunc(slices.Clone(p), func(line string) bool {
		return len(e.row.Ends) > 0 && strings.Contains(line, ".failed_connections = ")
	})
}

// renewTraffic gives clients to each service that has none.
func (e *editor) renewTraffic() {
	e.Must(e.traffic.start(e.Ctx, e.targets()))
}
