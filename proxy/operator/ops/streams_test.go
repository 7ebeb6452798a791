package ops

import (
	"slices"
	"testing"
	"time"
)

func TestResetsAreSpreadEvenly(t *testing.T) {
	const seconds = 10
	for _, c := range []struct {
		name    string
		open    int
		changes map[int]int // streams that begin or end by themselves, by second
		want    []int       // resets in each second
	}{
		{"one", 1, nil, []int{1, 0, 0, 0, 0, 0, 0, 0, 0, 0}},
		{"few", 2, nil, []int{1, 0, 0, 0, 0, 1, 0, 0, 0, 0}},
		{"many", 1000, nil, []int{100, 100, 100, 100, 100, 100, 100, 100, 100, 100}},
		{"half of the rest ends", 100, map[int]int{5: -25}, []int{10, 10, 10, 10, 10, 5, 5, 5, 5, 5}},
		{"some begin late", 0, map[int]int{8: 4}, []int{0, 0, 0, 0, 0, 0, 0, 0, 2, 2}},
	} {
		start := time.Now()
		p, got := resetPacer{end: start.Add(seconds * time.Second)}, make([]int, seconds)
		for ms := range seconds * 1000 {
			if ms%1000 == 0 {
				c.open += c.changes[ms/1000]
			}
			n := p.due(start.Add(time.Duration(ms)*time.Millisecond), c.open)
			c.open, got[ms/1000] = c.open-n, got[ms/1000]+n
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v resets, want %v", c.name, got, c.want)
		}
	}
}
