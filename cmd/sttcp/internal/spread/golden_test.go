package spread

import (
	"testing"

	"sttcp/e2e/golden"
	"sttcp/proxy/ops"
	"sttcp/proxy/survey"
)

func TestGoldenCalls(t *testing.T) {
	golden.JSON(t, "request.json", golden.Filled[request]())
	golden.JSON(t, "response.json", golden.Filled[response]())
	golden.JSON(t, "progress.json", golden.Filled[ops.Progress]())
	golden.JSON(t, "remaining.json", golden.Filled[survey.Remaining]())
}
