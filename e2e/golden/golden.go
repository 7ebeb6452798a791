// Package golden tests that a format stays compatible with former versions of the program.
//
// A golden file, in the folder testdata/golden of a package, is what a former version has stored or sent for a sample value. This
// version must read the same value from the file. It must also write what the file has, because former versions read its output
// in a cluster and after a downgrade.
//
// STTCP_UPDATE=1 creates missing files, and never changes an existing file. To cover a new field, add a sample with a new name.
package golden

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
)

// File returns the content of a golden file. written is what this version writes, and is only used to create the file.
func File(t testing.TB, name string, written []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", "golden", name)
	stored, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && os.Getenv("STTCP_UPDATE") != "" {
		stored = written
		err = errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, written, 0o644))
	}
	if err != nil {
		t.Fatalf("%v; STTCP_UPDATE=1 creates a missing golden file", err)
	}
	return stored
}

// Bytes checks that this version writes what a golden file has. JSON may have further keys, because readers skip them. Bytes
// returns the file's content, which the caller passes to the program's reader.
func Bytes(t testing.TB, name string, written []byte) []byte {
	t.Helper()
	stored := File(t, name, written)
	if !bytes.Equal(written, stored) && !extendsJSON(written, stored) {
		t.Errorf("the format of %s has changed incompatibly:\nformer versions write %#q\nthis version writes   %#q", name, stored, written)
	}
	return stored
}

// JSON checks both directions for a value that the program passes to encoding/json.
func JSON[T any](t testing.TB, name string, sample T) {
	t.Helper()
	encode := func(value *T) []byte {
		content, err := json.Marshal(value)
		if err != nil {
			t.Fatalf("encode %s: %v", name, err)
		}
		return append(content, '\n')
	}
	var read T
	if err := json.Unmarshal(Bytes(t, name, encode(&sample)), &read); err != nil {
		t.Fatalf("this version cannot read %s: %v", name, err)
	}
	Bytes(t, name, encode(&read))
}

// Proto checks a protobuf message. Its schema is the same for both directions, so reading is enough.
func Proto(t testing.TB, name string, sample proto.Message) {
	t.Helper()
	written, err := proto.Marshal(sample)
	if err != nil {
		t.Fatalf("encode %s: %v", name, err)
	}
	read := sample.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(File(t, name, written), read); err != nil {
		t.Fatalf("this version cannot read %s: %v", name, err)
	}
	if !proto.Equal(read, sample) {
		t.Errorf("the format of %s has changed incompatibly:\nformer versions mean %v\nthis version reads   %v", name, sample, read)
	}
}

// extendsJSON reports whether both texts are JSON, and differ only in keys that the newer text adds.
func extendsJSON(newer, older []byte) bool {
	var newObject, oldObject map[string]json.RawMessage
	if json.Unmarshal(newer, &newObject) == nil && json.Unmarshal(older, &oldObject) == nil {
		for key := range oldObject {
			if !extendsJSON(newObject[key], oldObject[key]) {
				return false
			}
		}
		return true
	}
	var newList, oldList []json.RawMessage
	if json.Unmarshal(newer, &newList) == nil && json.Unmarshal(older, &oldList) == nil {
		return slices.EqualFunc(newList, oldList, func(a, b json.RawMessage) bool { return extendsJSON(a, b) })
	}
	return bytes.Equal(newer, older)
}
