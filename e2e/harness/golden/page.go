// Package golden compares results with golden files, and generated text with the documents. With STTCP_UPDATE=1 in the environment,
// it rewrites the files instead.
package golden

import (
	"os"
	"regexp"
	"testing"
)

// Block checks a generated table or diagram in a document, and with STTCP_UPDATE=1 writes it. The block begins at the line with
// the given prefix, and includes the table rows and indented lines that follow.
func Block(t testing.TB, path, prefix, want string) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(prefix) + `.*\n([| ].*\n)*`)
	if Update() {
		page = block.ReplaceAllLiteral(page, []byte(want))
		if err := os.WriteFile(path, page, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if string(block.Find(page)) != want {
		t.Errorf("%s is out of date at %q; %s", path, prefix, howToUpdate(t))
	}
}
