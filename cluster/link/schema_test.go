package link

import (
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenSchema(t *testing.T) {
	golden.Schema(t, "schema.json", File_link_proto)
}
