package sftp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

// packet encodes fields: an int has 32 bits.
func packet(kind byte, fields ...any) []byte {
	b := []byte{0, 0, 0, 0, kind}
	for _, field := range fields {
		switch v := field.(type) {
		case int:
			b = binary.BigEndian.AppendUint32(b, uint32(v))
		case string:
			b = append(binary.BigEndian.AppendUint32(b, uint32(len(v))), v...)
		}
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-lengthSize))
	return b
}

const typeData, directory = 103, 0o040755

func attrs(size, owner, mode, time int) []byte {
	return packet(typeAttrs, 1, hasSize|hasOwner|hasPermissions|hasTimes, 0, size, owner, owner, mode, time, time)
}

func names(first, second string) []byte {
	return packet(typeName, 1, 2, first, "-rw "+second, 0, second, "", 0)
}

func checksum(version int, replies ...[]byte) (keys string, unordered uint64) {
	var d Checksummer
	d.Checksum(packet(typeVersion, version))
	for _, reply := range replies {
		key, sum := d.Checksum(reply)
		keys, unordered = keys+string(key), unordered+sum
	}
	return keys, unordered
}

func TestChecksum(t *testing.T) {
	one := func(reply []byte) [][]byte { return [][]byte{reply} }
	handle, ab, cd := packet(typeHandle, 1, "h"), names("a", "b"), names("c", "d")
	free := func(n int) []byte { return packet(typeExtendedReply, slices.Repeat([]any{1, n}, 12)[:23]...) }
	for name, c := range map[string]struct {
		a, b    [][]byte
		version int
		equal   bool
	}{
		"times and owners":     {one(attrs(5, 1, modeRegular, 1)), one(attrs(5, 2, modeRegular, 2)), 3, true},
		"times in version 4":   {one(attrs(5, 1, modeRegular, 1)), one(attrs(5, 1, modeRegular, 2)), 4, false},
		"size of a file":       {one(attrs(5, 1, modeRegular, 1)), one(attrs(6, 1, modeRegular, 1)), 3, false},
		"size of a directory":  {one(attrs(5, 1, directory, 1)), one(attrs(6, 1, directory, 1)), 3, true},
		"type of a file":       {one(attrs(0, 1, directory, 1)), one(attrs(0, 1, modeRegular, 1)), 3, false},
		"message":              {one(packet(typeStatus, 1, 4, "a")), one(packet(typeStatus, 1, 4, "bc")), 3, true},
		"status":               {one(packet(typeStatus, 1, 0)), one(packet(typeStatus, 1, 4)), 3, false},
		"request":              {one(packet(typeStatus, 1, 0)), one(packet(typeStatus, 2, 0)), 3, false},
		"data":                 {one(packet(typeData, 1, "abc")), one(packet(typeData, 1, "aXc")), 3, false},
		"handle":               {one(handle), one(packet(typeHandle, 1, "i")), 3, false},
		"free space":           {one(free(1)), one(free(2)), 3, true},
		"other extensions":     {one(packet(typeExtendedReply, 1, "a")), one(packet(typeExtendedReply, 1, "b")), 3, false},
		"order of names":       {[][]byte{ab, cd}, [][]byte{names("d", "a"), names("b", "c")}, 3, true},
		"names":                {one(names("a", "b")), one(names("a", "c")), 3, false},
		"directories of names": {[][]byte{ab, handle, cd}, [][]byte{cd, handle, ab}, 3, false},
	} {
		keysA, sumA := checksum(c.version, c.a...)
		keysB, sumB := checksum(c.version, c.b...)
		if equal := keysA == keysB && sumA == sumB; equal != c.equal {
			t.Errorf("%s: equal is %v", name, equal)
		}
	}
}

func TestRead(t *testing.T) {
	reply := packet(typeData, 1, "abc")
	if got, err := NewReader(bytes.NewReader(reply[:len(reply)-1])).Next(); got != nil || err == nil {
		t.Errorf("part of a reply: %q, %v", got, err)
	}
	if got, err := NewReader(iotest.OneByteReader(strings.NewReader("no"))).Next(); string(got) != "n" || !errors.Is(err, ErrNotSFTP) {
		t.Errorf("text: %q, %v", got, err)
	}
}

// TestReadAhead has replies of all sizes, followed by text. They arrive at once, or in pieces.
func TestReadAhead(t *testing.T) {
	var want [][]byte
	for i, size := range []int{0, 3, 32 << 10, 1, 255 << 10, 256<<10 - 9, 256<<10 - 8, 300 << 10, 20 << 10} {
		want = append(want, packet(typeData, i, strings.Repeat(string(rune('a'+i)), size)))
	}
	for _, cut := range []func(io.Reader) io.Reader{iotest.DataErrReader, iotest.HalfReader, iotest.OneByteReader} {
		from := cut(bytes.NewReader(append(slices.Concat(want...), "some text"...)))
		replies := NewReader(from)
		for i := range want {
			if got, err := replies.Next(); err != nil || !bytes.Equal(got, want[i]) {
				t.Fatalf("reply %d has %d bytes, want %d: %v", i, len(got), len(want[i]), err)
			}
		}
		got, err := replies.Next()
		rest, _ := io.ReadAll(from)
		if text := string(got) + string(rest); text != "some text" || !errors.Is(err, ErrNotSFTP) {
			t.Errorf("after the replies: %q, %v", text, err)
		}
	}
}

var requests = slices.Concat(packet(1, 3), packet(typeOpen, 1, "read", 1, 0), packet(typeOpen, 2, "new", 0x1a, 0),
	packet(typeWrite, 3, "h", 0, 0, string(packet(typeWrite, 5))), packet(typeWrite, 4, "h", 0, 9, "data"), packet(4, 5, "h"))

func TestWrites(t *testing.T) {
	for size := 1; size <= len(requests); size++ {
		var w WriteCounter
		for part := range slices.Chunk(requests, size) {
			w.Request(part)
		}
		for _, reply := range [][]byte{packet(typeVersion, 3), packet(typeHandle, 1, "g"), packet(typeHandle, 2, "h"),
			packet(typeStatus, 3, 0), packet(typeStatus, 4, 4), packet(typeStatus, 5, 0)} {
			w.Reply(reply)
		}
		if w.Answered != 3 || w.Stored != 2 {
			t.Fatalf("in parts of %d bytes: %d answered, %d stored", size, w.Answered, w.Stored)
		}
	}
}

// FuzzStreams reads bytes as requests and as replies. The client must get them unchanged.
func FuzzStreams(f *testing.F) {
	f.Add(requests)
	f.Add(slices.Concat(packet(typeVersion, 3), names("a", "b"), attrs(1, 2, 3, 4), packet(typeAttrs, 1, hasExtensions, 9, "a")))
	f.Fuzz(func(t *testing.T, data []byte) {
		var w WriteCounter
		var d Checksummer
		w.Request(data)
		var got []byte
		r := bytes.NewReader(data)
		for replies := NewReader(r); ; {
			reply, err := replies.Next()
			if got = append(got, reply...); errors.Is(err, ErrNotSFTP) {
				rest, _ := io.ReadAll(r)
				got, data = nil, bytes.TrimPrefix(data, append(got, rest...))
				if len(data) > 0 {
					t.Fatal("bytes are lost")
				}
			}
			if err != nil {
				break
			}
			w.Reply(reply)
			d.Checksum(reply)
		}
		if !bytes.HasPrefix(data, got) || len(w.head) > maxOpen {
			t.Fatalf("read %q, keeps %d bytes", got, len(w.head))
		}
	})
}
