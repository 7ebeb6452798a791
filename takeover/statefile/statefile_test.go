package statefile

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

const (
	blockSize = 4096
	slotSize  = DefaultSize
)

func open(t *testing.T, path string) *File {
	t.Helper()
	s, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestStore(t *testing.T) {
	path := filepath.Join(t.TempDir(), "new", "directories", "file")
	s := open(t, path)
	if len(s.Content()) != 0 {
		t.Errorf("a new file has %q", s.Content())
	}
	for i := range 5 {
		want := strings.Repeat("x", 3000*i)
		if err := s.Write([]byte(want)); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if s = open(t, path); string(s.Content()) != want {
			t.Errorf("%d bytes were read, want %d", len(s.Content()), len(want))
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// A file that has grown has its content in both slots, also for a daemon that opens it with the first size.
func TestGrowth(t *testing.T) {
	large := strings.Repeat("x", 3*slotSize)
	for want, grow := range map[string]func(*File) error{
		"first": func(s *File) error { return s.Reserve(len(large)) },
		large:   func(s *File) error { return s.Write([]byte(large)) },
	} {
		for damaged := range 2 {
			path := filepath.Join(t.TempDir(), "file")
			s := open(t, path)
			if err := errors.Join(s.Write([]byte("first")), grow(s), s.Close()); err != nil {
				t.Fatal(err)
			}
			file, err := os.ReadFile(path)
			if err != nil || len(file) < 2*len(large) {
				t.Fatalf("the file has %d bytes: %v", len(file), err)
			}
			file[damaged*len(file)/2]++
			if err := os.WriteFile(path, file, 0o600); err != nil {
				t.Fatal(err)
			}
			s = open(t, path)
			if err := s.Close(); err != nil || string(s.Content()) != want {
				t.Errorf("slot %d is damaged: read %d bytes, want %d: %v", damaged, len(s.Content()), len(want), err)
			}
		}
	}
}

// disk simulates a disk that can write blocks in any order until Sync is called. After a power loss, it has
// only some of the blocks since the last Sync, and these can be incomplete.
type disk struct {
	synced  []byte
	pending []block
	left    int // number of written blocks and calls of Sync until the power loss
}

type block struct {
	at   int64
	data []byte
}

var errPower = errors.New("power loss")

func (d *disk) WriteAt(b []byte, at int64) (int, error) {
	for i := 0; i < len(b); i += blockSize {
		if d.left--; d.left < 0 {
			return i, errPower
		}
		d.pending = append(d.pending, block{at + int64(i), bytes.Clone(b[i:min(i+blockSize, len(b))])})
	}
	return len(b), nil
}

func (d *disk) Sync() error {
	if d.left--; d.left < 0 {
		return errPower
	}
	for _, b := range d.pending {
		copy(d.synced[b.at:], b.data)
	}
	d.pending = nil
	return nil
}

func (d *disk) Close() error { return nil }

// afterPowerLoss returns the content of the disk after a power loss.
func (d *disk) afterPowerLoss(r *rand.Rand) []byte {
	out := bytes.Clone(d.synced)
	for _, b := range d.pending {
		if r.IntN(2) == 0 {
			copy(out[b.at:], b.data[:r.IntN(len(b.data)+1)])
		}
	}
	return out
}

// TestPowerLoss simulates power losses at random moments. Afterwards, the file must contain the content of the
// last successful Write, or of the one that was interrupted.
func TestPowerLoss(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 500) {
		r := rand.New(rand.NewPCG(seed, 0))
		d := &disk{synced: make([]byte, 2*slotSize), left: r.IntN(60)}
		s := &File{file: d, slotSize: slotSize}
		confirmed, writing := "", ""
		var err error
		for i := 0; err == nil; i++ {
			writing = fmt.Sprint(i, strings.Repeat("x", r.IntN(3*blockSize)))
			if err = s.Write([]byte(writing)); err == nil {
				confirmed = writing
			}
		}
		after := File{slotSize: slotSize}
		if e := after.read(d.afterPowerLoss(r)); e != nil && confirmed != "" || string(after.content) != confirmed && string(after.content) != writing {
			t.Fatalf("seed %d: got %.10q, %v; confirmed %.10q, writing %.10q", seed, after.content, e, confirmed, writing)
		}
	}
}

// TestDamaged checks that Open does not change a damaged file, because it may contain the information that a
// server lacks data.
func TestDamaged(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	s := open(t, path)
	if err := errors.Join(s.Write([]byte("s1 is stale")), s.Close()); err != nil {
		t.Fatal(err)
	}
	was, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	was[headerSize]++
	if got := open(t, path); string(got.Content()) != "s1 is stale" {
		t.Errorf("one slot is damaged: %q", got.Content())
	}
	was[slotSize+headerSize]++
	if err := os.WriteFile(path, was, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path); !errors.Is(err, ErrDamaged) {
		t.Errorf("open: %v", err)
	}
	if is, err := os.ReadFile(path); err != nil || !bytes.Equal(is, was) {
		t.Errorf("the file was changed: %v", err)
	}
}

// TestFullDisk fills a real file system. An existing file can still be opened and written, but a new one is refused.
func TestFullDisk(t *testing.T) {
	labtest.NeedRoot(t)
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	path := filepath.Join(dir, "file")
	if err := open(t, path).Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "ballast"), make([]byte, 1<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
	for _, letter := range []string{"a", "b", "c"} {
		want := strings.Repeat(letter, slotSize-headerSize)
		s := open(t, path)
		if err := errors.Join(s.Write([]byte(want)), s.Close()); err != nil {
			t.Fatal(err)
		}
		if s = open(t, path); string(s.Content()) != want {
			t.Errorf("content is %.10q, want %.10q", s.Content(), want)
		}
		s.Close()
	}
	if _, err := Open(filepath.Join(dir, "new")); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("open a new file: %v", err)
	}
}
