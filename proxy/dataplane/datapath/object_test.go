package datapath

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cilium/ebpf/asm"

	"sttcp/e2e/harness/lab/labtest"
)

// TestAtomicsAreOrdered forbids atomic operations that do not fetch, because they are no barrier on arm64. Only a counter may use that form,
// unless it is a count of connections for which clients wait. No emulator shows the difference.
func TestAtomicsAreOrdered(t *testing.T) {
	spec, err := loadPlane()
	labtest.Must(t, err)
	seen := 0
	for _, program := range spec.Programs {
		var line string
		for _, i := range program.Instructions {
			if source := i.Source(); source != nil {
				line = strings.TrimSpace(fmt.Sprint(source))
			}
			if !i.OpCode.Class().IsStore() || i.OpCode.Mode() != asm.AtomicMode {
				continue
			}
			seen++
			isUnordered := map[asm.AtomicOp]bool{
				asm.AndAtomic: true, asm.OrAtomic: true, asm.XorAtomic: true, asm.AddAtomic: strings.Contains(line, "established,"),
			}
			if isUnordered[i.OpCode.AtomicOp()] {
				t.Errorf("%s: wrap this in ordered(): %s", program.Name, line)
			}
		}
	}
	if seen == 0 {
		t.Error("the test finds no atomic operation")
	}
}
