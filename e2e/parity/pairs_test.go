package parity

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// pairs returns rows with an index for each list. Each pair of values from different lists is in at least one
// row. sizes are the lengths of the lists. The same random source gives the same rows.
func pairs(r *rand.Rand, sizes ...int) (rows [][]int) {
	type pair struct{ i, a, j, b int } // value a of list i and value b of list j
	in := func(row []int) func(pair) bool {
		return func(p pair) bool { return row[p.i] == p.a && row[p.j] == p.b }
	}
	var missing []pair
	for i := range sizes {
		for j := i + 1; j < len(sizes); j++ {
			for ab := range sizes[i] * sizes[j] {
				missing = append(missing, pair{i, ab / sizes[j], j, ab % sizes[j]})
			}
		}
	}
	for len(missing) > 0 {
		var best []int // the random row with the most missing pairs
		most := 0
		for range 50 {
			row := make([]int, len(sizes))
			for i := range row {
				row[i] = r.IntN(sizes[i])
			}
			row[missing[0].i], row[missing[0].j] = missing[0].a, missing[0].b
			n := 0
			for _, p := range missing {
				if in(row)(p) {
					n++
				}
			}
			if n > most {
				best, most = row, n
			}
		}
		rows = append(rows, best)
		missing = slices.DeleteFunc(missing, in(best))
	}
	return rows
}

func TestPairs(t *testing.T) {
	sizes := []int{3, 12, 7}
	rows := pairs(rand.New(rand.NewPCG(1, 0)), sizes...)
	if len(rows) < 12*7 || len(rows) > 12*7*5/4 {
		t.Errorf("%d rows", len(rows))
	}
	seen := map[[4]int]bool{}
	for _, row := range rows {
		for i, a := range row {
			for j, b := range row {
				seen[[4]int{i, a, j, b}] = true
			}
		}
	}
	if want := 3 + 12 + 7 + 2*(3*12+3*7+12*7); len(seen) != want {
		t.Errorf("%d of %d pairs", len(seen), want)
	}
}
