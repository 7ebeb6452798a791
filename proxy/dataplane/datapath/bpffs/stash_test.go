package bpffs

import (
	"slices"
	"testing"
)

func TestStashKeepsBatches(t *testing.T) {
	written := make([]byte, 32)
	writeBatches(written, [][]byte{[]byte("first"), []byte("second")})
	var read []string
	err := readBatches(written, func(batch []byte) error {
		read = append(read, string(batch))
		return nil
	})
	if err != nil || !slices.Equal(read, []string{"first", "second"}) {
		t.Errorf("read %q, %v", read, err)
	}
}
