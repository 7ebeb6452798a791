package labtest

import "testing"

func TestCoversPairs(t *testing.T) {
	const as, bs, cs, unused = 8, 4, 3, -1
	const allPairs = as*bs + as*cs + bs*cs
	for form, want := range map[string]struct{ cells, pairs int }{"": {}, "1": {as * bs, allPairs}, "all": {as * bs * cs, allPairs}} {
		t.Setenv("STTCP_FULL", form)
		cells, pairs := 0, map[[3]int]bool{}
		for i := range as * bs * cs {
			if a, b, c := i%as, i/as%bs, i/as/bs; Covers(a+b, c, cs) {
				cells++
				for _, pair := range [][3]int{{a, b, unused}, {a, unused, c}, {unused, b, c}} {
					pairs[pair] = true
				}
			}
		}
		if cells != want.cells || len(pairs) != want.pairs {
			t.Errorf("STTCP_FULL=%s covers %d cells and %d pairs, want %+v", form, cells, len(pairs), want)
		}
	}
}
