// Package golden tests that a format stays compatible with former versions of the program.
//
// A golden file, in the folder testdata/golden of a package, is what a former version has stored or sent for a sample value. This
// version must read the same value from the file. It must also write what the file has, because former versions read its output
// in a cluster and after a downgrade.
//
// STTCP_UPDATE=1 creates missing files, and adds new keys to the files of JSON and Schema. It never accepts an incompatible change.
package golden

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
)

func pathOf(name string) string { return filepath.Join("testdata", "golden", name) }

func mayUpdate() bool { return os.Getenv("STTCP_UPDATE") != "" }

// File returns the content of a golden file. written is what this version writes, and is only used to create the file.
func File(t testing.TB, name string, written []byte) []byte {
	t.Helper()
	path := pathOf(name)
	stored, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && mayUpdate() {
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
		t.Errorf("the format of %s has changed incompatibly: %s", name, firstDifference(stored, written))
	}
	return stored
}

// JSON checks both directions for a value that the program passes to encoding/json.
func JSON[T any](t testing.TB, name string, sample T) {
	t.Helper()
	encode := func(value *T) []byte {
		content, err := json.MarshalIndent(value, "", "\t")
		if err != nil {
			t.Fatalf("encode %s: %v", name, err)
		}
		return append(content, '\n')
	}
	written := encode(&sample)
	stored := Bytes(t, name, written)
	if !extendsJSON(written, stored) {
		return
	}
	var read T
	if err := json.Unmarshal(stored, &read); err != nil {
		t.Fatalf("this version cannot read %s: %v", name, err)
	}
	Bytes(t, name, encode(&read))
	if extendsJSON(stored, written) {
		return
	}
	if !mayUpdate() {
		t.Errorf("the format of %s has new keys; if former versions can do without them, STTCP_UPDATE=1 adds them", name)
	} else if err := os.WriteFile(pathOf(name), written, 0o644); err != nil {
		t.Error(err)
	}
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

// firstDifference describes the first line in which two different contents differ.
func firstDifference(stored, written []byte) string {
	was, now := bytes.Split(stored, []byte("\n")), bytes.Split(written, []byte("\n"))
	for i := range min(len(was), len(now)) {
		if !bytes.Equal(was[i], now[i]) {
			return fmt.Sprintf("line %d was %#q, and is now %#q", i+1, was[i], now[i])
		}
	}
	return fmt.Sprintf("it had %d lines, and now has %d", len(was), len(now))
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
