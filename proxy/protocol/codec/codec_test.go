package codec

import "testing"

func TestBuildsReadEachOther(t *testing.T) {
	first, further := 1, 2
	earlier := func(c *Codec) { c.Int(&first) }
	later := func(c *Codec) {
		c.Int(&first)
		if c.HasMore() {
			c.Int(&further)
		}
	}
	ofEarlier, ofLater := Encode(earlier), Encode(later)
	for name, test := range map[string]struct {
		data    []byte
		reader  func(*Codec)
		further int
	}{
		"upgrade":    {ofEarlier, later, 0},
		"downgrade":  {ofLater, earlier, 0},
		"same build": {ofLater, later, 2},
	} {
		first, further = 0, 0
		if err := Decode(test.data, test.reader); err != nil || first != 1 || further != test.further {
			t.Errorf("%s: read %d and %d: %v", name, first, further, err)
		}
	}
}
