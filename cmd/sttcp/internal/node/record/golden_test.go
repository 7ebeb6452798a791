package record

import (
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenRecord(t *testing.T) {
	golden.JSON(t, "record.json", golden.Filled[Record]())
}
