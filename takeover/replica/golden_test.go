package replica

import (
	"fmt"
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenBatches(t *testing.T) {
	golden.Schema(t, fmt.Sprintf("schema-%d.json", Version), File_replica_proto)
}
