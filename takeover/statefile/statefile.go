// Package statefile writes all state files of the gateway. A file holds what must survive a power loss, such as which servers are missing
// data. Once Write returns, the content is durable.
//
// Open allocates the whole file, and Write only overwrites it, so Write works even if the disk is full, except on a copy-on-write file
// system. Open each file when the daemon starts, and keep it open. A file grows if the content does not fit, which needs free space.
// Reserve does that in advance.
//
// The file has two slots with the same content. If a write to one slot is interrupted, the other one is still valid.
package statefile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// Layout of a slot; numbers are little-endian:
//
//	0 magic | 8 version | 12 length of content | 16 sequence number | 24 zero | 28 CRC-32C | 32 content
const headerSize = 32

// DefaultSize is the slot size that Open uses, in bytes. A slot holds a 32-byte header and the content.
const DefaultSize = 64 << 10

// ErrDamaged means that a file has no valid slot. The caller knows what the operator must do, and adds the remedy.
var ErrDamaged = errors.New("damaged, or written by another version")

var (
	magic      = []byte("STTCPsrv\x01\x00\x00\x00")
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// File is an open file. Only one goroutine and one process may use it at a time.
type File struct {
	path       string
	file       device
	slotSize   int64 // bytes
	content    []byte
	seq        uint64 // sequence number of the newest valid slot
	next       int64  // index (0 or 1) of the slot that the next Write overwrites first
	isUnsynced bool   // the newest slot may not be on disk yet
	isRenamed  bool   // the file may have been replaced by a larger one, and the rename may not be on disk yet
}

// device is a file, or a simulated disk in tests.
type device interface {
	io.WriterAt
	io.Closer
	Sync() error
}

// Open opens a file with slots of DefaultSize. It creates the file and its directories if they are missing, which
// needs free space. If the content is damaged, the error wraps ErrDamaged, and the file stays as it is.
func Open(path string) (*File, error) { return OpenSized(path, DefaultSize) }

// OpenSized is Open with slots of slotSize bytes, a multiple of 4096. A file that has grown keeps its larger slots.
func OpenSized(path string, slotSize int64) (*File, error) {
	if err := makeDirectory(filepath.Dir(path)); err != nil {
		return nil, fmt.Errorf("open store %s: %w", path, err)
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	s := &File{path: path, file: f, slotSize: slotSize}
	if err := s.load(f); err != nil {
		return nil, errors.Join(fmt.Errorf("open store %s: %w", path, err), f.Close())
	}
	return s, nil
}

// Read returns the content that OpenSized would find, or nil if there is none. It changes nothing, and another process may write to the
// file concurrently.
func Read(path string, slotSize int64) ([]byte, error) {
	var previous []byte
	for {
		all, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, nil
		}
		if err != nil {
			return nil, fmt.Errorf("read store: %w", err)
		}
		s := File{slotSize: max(slotSize, int64(len(all))/2)}
		if isBlank(all) || s.read(all) == nil {
			return s.content, nil
		}
		if bytes.Equal(all, previous) { // otherwise each slot may have been read in the middle of a write
			return nil, fmt.Errorf("read store %s: %w", path, ErrDamaged)
		}
		previous = all
	}
}

// isBlank reports whether no content was ever written to a file.
func isBlank(file []byte) bool { return len(bytes.Trim(file, "\x00")) == 0 }

// makeDirectory creates a directory and its missing parents, so that they survive a power loss.
func makeDirectory(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirectory(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDirectory(filepath.Dir(dir))
}

// syncDirectory writes the entries of a directory to disk.
func syncDirectory(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (fi *File) load(f *os.File) error {
	all, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	fi.slotSize = max(fi.slotSize, int64(len(all))/2)
	if isBlank(all) {
		return fi.create(f)
	}
	if err := fi.read(all); err != nil {
		return err
	}
	fi.isRenamed = true  // the previous daemon may have exited between grow and Write
	fi.isUnsynced = true // or before its last write was on disk
	return nil
}

// Sync returns when Content is on disk. Opening an existing file does not wait for that, because a reload must be quick
// even if the disk is slow.
func (fi *File) Sync() error {
	if !fi.isUnsynced {
		return nil
	}
	if err := fi.file.Sync(); err != nil {
		return fmt.Errorf("sync store: %w", err)
	}
	fi.isUnsynced = false
	return nil
}

// create fills a new file with zeros, so that later writes need no free space on the disk.
func (fi *File) create(f *os.File) error {
	if _, err := f.WriteAt(make([]byte, 2*fi.slotSize), 0); err != nil {
		return err
	}
	return errors.Join(f.Sync(), syncDirectory(filepath.Dir(f.Name())))
}

// read reads the content from the valid slot with the highest sequence number.
func (fi *File) read(file []byte) error {
	found := false
	for i := range int64(2) {
		b := file[min(i*fi.slotSize, int64(len(file))):min((i+1)*fi.slotSize, int64(len(file)))]
		content, seq, ok := decode(b)
		if ok && (!found || seq > fi.seq) {
			fi.content = content
			fi.seq = seq
			fi.next = 1 - i
			found = true
		}
	}
	if !found {
		return ErrDamaged
	}
	return nil
}

func encode(content []byte, seq uint64) []byte {
	b := make([]byte, headerSize, headerSize+len(content))
	copy(b, magic)
	binary.LittleEndian.PutUint32(b[12:], uint32(len(content)))
	binary.LittleEndian.PutUint64(b[16:], seq)
	b = append(b, content...)
	binary.LittleEndian.PutUint32(b[28:], checksum(b))
	return b
}

func checksum(slot []byte) uint32 {
	return crc32.Update(crc32.Checksum(slot[:28], castagnoli), castagnoli, slot[headerSize:])
}

func decode(b []byte) (content []byte, seq uint64, ok bool) {
	if len(b) < headerSize || !bytes.HasPrefix(b, magic) {
		return nil, 0, false
	}
	end := headerSize + int(binary.LittleEndian.Uint32(b[12:]))
	if end > len(b) || binary.LittleEndian.Uint32(b[28:]) != checksum(b[:end]) {
		return nil, 0, false
	}
	return b[headerSize:end], binary.LittleEndian.Uint64(b[16:]), true
}

// Content returns the content that was read or written last, or nil if there is none.
func (fi *File) Content() []byte { return fi.content }

// Write replaces the content and returns when it is on disk. After an error, the file contains the old content
// or the new one.
func (fi *File) Write(content []byte) error {
	if err := fi.Sync(); err != nil { // otherwise this write could destroy the only slot that the disk has
		return err
	}
	if err := fi.Reserve(len(content)); err != nil {
		return err
	}
	b := encode(content, fi.seq+1)
	_, err := fi.file.WriteAt(b, fi.next*fi.slotSize)
	if err == nil {
		err = fi.file.Sync()
	}
	if err == nil && fi.isRenamed {
		err = syncDirectory(filepath.Dir(fi.path))
		fi.isRenamed = err != nil
	}
	if err != nil {
		return fmt.Errorf("write store: %w", err)
	}
	fi.advance(content)
	_, _ = fi.file.WriteAt(b, fi.next*fi.slotSize) // second copy, in case a block of the first one becomes damaged
	return nil
}

// WriteUnsynced replaces the content for the next daemon and does not wait for the disk. A power loss may bring back the
// content of the last Write. After two such writes in a row, a power loss may damage the file.
func (fi *File) WriteUnsynced(content []byte) error {
	if err := fi.Reserve(len(content)); err != nil {
		return err
	}
	if _, err := fi.file.WriteAt(encode(content, fi.seq+1), fi.next*fi.slotSize); err != nil {
		return fmt.Errorf("write store: %w", err)
	}
	fi.advance(content)
	fi.isUnsynced = true
	return nil
}

// advance records that content was written to the next slot.
func (fi *File) advance(content []byte) {
	fi.content = content
	fi.seq++
	fi.next = 1 - fi.next
}

// Reserve makes room for length bytes of content. After an error or a power loss, the file keeps its previous content.
func (fi *File) Reserve(length int) error {
	slotSize := fi.slotSize
	for slotSize < int64(headerSize+length) {
		slotSize *= 2
	}
	if slotSize == fi.slotSize {
		return nil
	}
	if err := fi.grow(slotSize); err != nil {
		return fmt.Errorf("make room for %d bytes in store %s: %w", length, fi.path, err)
	}
	return nil
}

// grow replaces the file with one that has larger slots and the same content.
func (fi *File) grow(slotSize int64) error {
	all := make([]byte, 2*slotSize)
	if fi.seq > 0 {
		slot := encode(fi.content, fi.seq)
		copy(all, slot)
		copy(all[slotSize:], slot)
	}
	larger, err := os.OpenFile(fi.path+".new", os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = larger.Write(all)
	if err == nil {
		err = larger.Sync()
	}
	if err == nil {
		err = os.Rename(larger.Name(), fi.path)
	}
	if err != nil {
		return errors.Join(err, larger.Close(), os.Remove(larger.Name()))
	}
	_ = fi.file.Close() // the old file has been unlinked
	fi.file = larger
	fi.slotSize = slotSize
	fi.isRenamed = true
	return nil
}

// Close closes the file.
func (fi *File) Close() error { return fi.file.Close() }
