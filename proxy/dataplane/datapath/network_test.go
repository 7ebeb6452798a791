package datapath

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
)

// TestManyInterfaces checks that the needed interfaces get the data plane at once, and the optional ones in batches.
func TestManyInterfaces(t *testing.T) {
	t.Parallel()
	const first, count = 1000, attachAtOnce + 4
	l := newLab(t, true)
	d := l.open(t, nil)
	var commands []string
	var added []int
	for i := first; i < first+count; i += 2 {
		commands = append(commands, fmt.Sprintf("link add name a%d index %[1]d type veth peer name b%[1]d index %d", i, i+1))
		added = append(added, i, i+1)
	}
	labtest.Must(t, l.gateway.IP("%s", strings.Join(commands, "\n")))
	for _, want := range []struct {
		without []int
		err     error
	}{{added[attachAtOnce : count-1], ErrMoreInterfaces}, {nil, nil}} {
		l.gateway.do(t, func() error {
			missing, err := d.Network.Attach(added[count-1:], slices.Concat(added[:count-1], l.interfaces(t))...)
			hasPlane := func(i int) bool { return d.objs.Interfaces.Lookup(uint32(i), new(uint8)) == nil }
			without := slices.DeleteFunc(slices.Concat(added, l.interfaces(t)), hasPlane)
			if !slices.Equal(without, want.without) || !errors.Is(err, want.err) || missing != nil {
				t.Errorf("got %v, missing %v, without the data plane %v; want %+v", err, missing, without, want)
			}
			return nil
		})
	}
	for i := range uint32(10_000) { // the kernel would take minutes to attach to so many
		labtest.Must(t, d.objs.Interfaces.Put(2*first+i, uint8(planeConstantC_ETHERNET_HEADER)))
	}
}
