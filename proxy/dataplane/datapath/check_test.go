package datapath

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// TestCheck describes the pinned maps as other builds would have. Check must refuse what an upgrade could not convert.
func TestCheck(t *testing.T) {
	l := newLab(t, true)
	d := l.open(t, func(*Service) {})
	l.echo(t)
	clientGroup := (&pair{lab: l}).gather(t, 2)
	states := func(l layout) map[string]uint64 {
		return l.Maps[planeMapEntries].Value.Fields["conn"].Fields["phase"].Enum
	}
	for _, c := range []struct {
		build   string
		change  func(layout)
		refusal string
	}{
		{"the same", func(layout) {}, ""},
		{"a further state that is unused", func(l layout) { states(l)["PHASE_FUTURE"] = 99 }, ""},
		{"an unknown state in use", func(l layout) { delete(states(l), "PHASE_SERVING") }, "a connection does not fit"},
		{"an unknown rule of a service", func(l layout) {
			l.Maps[planeMapServices].Value.Fields["balance"].Enum = map[string]uint64{"BALANCE_FUTURE": 0}
		}, "map_services: a value"},
		{"another description", func(l layout) { clear(l.Maps) }, "has no description"},
	} {
		spec, err := loadPlane()
		if err != nil {
			t.Fatal(err)
		}
		other := layoutDescription{Layout: layoutOf(spec)}
		c.change(other.Layout)
		if err := errors.Join(d.pins.Prepare(pinned(&d.objs.planeMaps), pinned(&d.objs.planeMaps), other), d.pins.Finish(pinnedNames)); err != nil {
			t.Fatal(err)
		}
		err = Check(d.cfg.Dir)
		if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Errorf("%s: got %v, want %q", c.build, err, c.refusal)
		}
	}
	clientGroup.end(t)
}
