package events

import (
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenEvents(t *testing.T) {
	golden.JSON(t, "events.json", golden.Filled[content]())
}
