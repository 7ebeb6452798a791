package cli

import (
	"testing"

	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/configs"
	"sttcp/e2e/golden"
)

// A daemon passes these values to the next version at a reload.
func TestGoldenReload(t *testing.T) {
	golden.JSON(t, "facts.json", golden.Filled[reload.Facts]())
	golden.JSON(t, "fallback.json", golden.Filled[configs.File]())
	golden.JSON(t, "variables.json", golden.Set(factsVariable, fallbackVariable, refusalVariable))
}
