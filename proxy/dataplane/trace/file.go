package trace

import (
	"bufio"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
)

// A trace file is a gob stream: a header followed by the records. Gob matches fields by name, so a build whose core has additional fields
// can read the file too.
type header struct {
	Format string
	Names  Names
}

const format = "sttcp trace 2"

// Writer saves records.
type Writer struct {
	file    *os.File
	buffer  *bufio.Writer
	encoder *gob.Encoder
}

// Create creates a trace file. Only its owner can read it, because sequence numbers would help to forge a connection's packets.
func Create(path string, names Names) (*Writer, error) {
	file, err := createPrivate(path)
	if err != nil {
		return nil, err
	}
	buffer := bufio.NewWriter(file)
	w := &Writer{file, buffer, gob.NewEncoder(buffer)}
	if err := w.encoder.Encode(header{format, names}); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return w, nil
}

// createPrivate opens an empty file that only its owner can read, or a pipe or device. It replaces an existing file, which another
// user may own or have open. A file that cannot be replaced, such as the one behind /dev/stdout, gets the private mode instead.
func createPrivate(path string) (*os.File, error) {
	const private = 0o600
	flags := os.O_WRONLY | os.O_CREATE | os.O_TRUNC
	if info, err := os.Lstat(path); err == nil && info.Mode().IsRegular() && os.Remove(path) == nil {
		flags |= os.O_EXCL
	}
	file, err := os.OpenFile(path, flags, private)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err == nil && info.Mode().IsRegular() && info.Mode().Perm() != private {
		err = file.Chmod(private)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// Write appends records. They are in the file when it returns.
func (w *Writer) Write(records []*Record) error {
	for _, r := range records {
		if err := w.encoder.Encode(r); err != nil {
			return err
		}
	}
	return w.buffer.Flush()
}

// Close closes the file.
func (w *Writer) Close() error { return errors.Join(w.buffer.Flush(), w.file.Close()) }

// Reader reads saved records.
type Reader struct {
	Names   Names
	decoder *gob.Decoder
}

// NewReader reads the beginning of a file.
func NewReader(r io.Reader) (*Reader, error) {
	decoder := gob.NewDecoder(r)
	var h header
	if err := decoder.Decode(&h); err != nil {
		return nil, fmt.Errorf("the file is not a trace: %w", err)
	}
	if h.Format != format {
		return nil, fmt.Errorf("the file has the format %q, want %q", h.Format, format)
	}
	return &Reader{h.Names, decoder}, nil
}

// Each passes all records to do and stops at the first error.
func (r *Reader) Each(do func(*Record) error) error {
	for {
		var record Record
		err := r.decoder.Decode(&record)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the trace: %w", err)
		}
		if err := do(&record); err != nil {
			return err
		}
	}
}
