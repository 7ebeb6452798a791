package control

import (
	"fmt"
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenMessages(t *testing.T) {
	golden.Schema(t, fmt.Sprintf("schema-%d.json", Version), File_control_proto)
}
