package membership

import (
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenMeta(t *testing.T) {
	golden.Schema(t, "meta.json", File_meta_proto)
}
