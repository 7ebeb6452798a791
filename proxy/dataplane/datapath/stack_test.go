package datapath

import (
	"testing"

	"github.com/cilium/ebpf/asm"
)

// frame describes a function of the data plane as the verifier counts it: its stack in bytes, and the functions that it calls.
type frame struct {
	stack int
	calls map[string]bool
}

// deepest returns the maximum stack size and the maximum number of functions in any chain of calls that begins with name.
func deepest(frames map[string]*frame, name string) (stack, calls int) {
	f := frames[name]
	for callee := range f.calls {
		s, c := deepest(frames, callee)
		stack, calls = max(stack, s), max(calls, c)
	}
	return stack + (max(f.stack, 1)+31)/32*32, calls + 1
}

// Linux 6.1 accepts a chain of calls only if it has at most 512 bytes of stack and 8 functions. Newer kernels,
// on which the other tests run, accept more.
func TestStack(t *testing.T) {
	spec, err := loadPlane()
	if err != nil {
		t.Fatal(err)
	}
	for name, p := range spec.Programs {
		frames := framesOf(p.Instructions)
		stack, calls := deepest(frames, name)
		t.Logf("%s: %d bytes, %d frames", name, stack, calls)
		if stack > 512 || calls > 8 {
			t.Errorf("%s needs %d bytes of stack in %d frames, more than 512 or 8", name, stack, calls)
		}
	}
}

func framesOf(all asm.Instructions) map[string]*frame {
	frames := map[string]*frame{}
	var f *frame
	var atStack asm.Register // register that contains the frame pointer
	for _, i := range all {
		if s := i.Symbol(); s != "" && (f == nil || i.OpCode != 0) {
			if _, isLabel := frames[s]; !isLabel {
				f = &frame{calls: map[string]bool{}}
				frames[s] = f
			}
		}
		if i.IsFunctionCall() || i.IsLoadOfFunctionPointer() {
			f.calls[i.Reference()] = true
		}
		class := i.OpCode.Class()
		switch {
		case class.IsLoad() && i.Src == asm.RFP, class.IsStore() && i.Dst == asm.RFP:
			f.stack = max(f.stack, -int(i.Offset))
		case i.OpCode.ALUOp() == asm.Add && i.Dst == atStack && i.OpCode.Source() == asm.ImmSource:
			f.stack = max(f.stack, -int(i.Constant))
		}
		atStack = 255
		if i.OpCode.ALUOp() == asm.Mov && i.Src == asm.RFP {
			atStack = i.Dst
		}
	}
	return frames
}
