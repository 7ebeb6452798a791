// Package content makes pseudo-random streams of bytes and checks them: two servers that send the
// same Content send the same bytes, and a client finds the first wrong byte.
package content

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// Content is a stream of Size bytes. Streams with the same Seed begin with the same bytes.
type Content struct {
	Seed uint64
	Size int64
}

// Reader reads the stream from its start.
func (c Content) Reader() io.Reader {
	var key, start [aes.BlockSize]byte
	binary.LittleEndian.PutUint64(key[:], c.Seed)
	block, err := aes.NewCipher(key[:])
	if err != nil {
		panic(err) // the key has the right length
	}
	return io.LimitReader(cipher.StreamReader{S: cipher.NewCTR(block, start[:]), R: zeros{}}, c.Size)
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// Invert returns a stream in which the bytes at some offsets have all their bits inverted.
func Invert(r io.Reader, offsets []int64) io.Reader { return &inverter{r: r, offsets: offsets} }

type inverter struct {
	r       io.Reader
	offsets []int64
	read    int64 // bytes so far
}

func (v *inverter) Read(p []byte) (int, error) {
	n, err := v.r.Read(p)
	for _, offset := range v.offsets {
		if i := offset - v.read; 0 <= i && i < int64(n) {
			p[i] ^= 0xff
		}
	}
	v.read += int64(n)
	return n, err
}

// SHA256 returns the hash of the whole stream.
func (c Content) SHA256() string {
	return Hash(func(w io.Writer) { _, _ = io.Copy(w, c.Reader()) }) // the reader and the hash return no errors
}

// Hash returns the SHA-256 of the written data in hexadecimal form.
func Hash(write func(io.Writer)) string {
	h := sha256.New()
	write(h)
	return hex.EncodeToString(h.Sum(nil))
}

// WriteFile writes the stream to a file, which it creates or replaces. It also creates the directory.
func (c Content) WriteFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, c.Reader())
	return errors.Join(err, f.Close())
}

// ErrWrong is wrapped by each error about wrong data.
var ErrWrong = errors.New("wrong")

// Checker is a writer that compares the data with the stream, and fails at the first wrong byte.
type Checker struct {
	Bytes int64 // number of correct bytes so far
	want  io.Reader
}

// Checker returns a writer for the whole stream.
func (c Content) Checker() *Checker { return &Checker{want: c.Reader()} }

func (c *Checker) Write(p []byte) (int, error) {
	want := make([]byte, len(p))
	n, _ := io.ReadFull(c.want, want) // fails only at the end of the stream
	for i := range p {
		if i == n || p[i] != want[i] {
			return i, fmt.Errorf("%w byte at offset %d", ErrWrong, c.Bytes)
		}
		c.Bytes++
	}
	return len(p), nil
}

// Check reads Size bytes from r and compares them with the stream.
func (c Content) Check(r io.Reader) error {
	check := c.Checker()
	if _, err := io.CopyN(check, r, c.Size); err != nil {
		return fmt.Errorf("after %d of %d bytes: %w", check.Bytes, c.Size, err)
	}
	return nil
}
