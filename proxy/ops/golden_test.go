package ops

import (
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenSteps(t *testing.T) {
	golden.JSON(t, "steps.json", golden.Set(
		stepProbe, stepCount, stepLeaveIdle, stepSettle, stepMove, stepEndTask,
		stepAwaitQuiet, stepConfirmHealth, stepAwaitUp, stepFindFailing, stepAwaitDecision, selectNeedsServer,
		selectNeedsProgram, selectJoining, selectJoiningInFreeze, selectNotReplayed, selectNotMoved, selectUnprotected,
		selectUnsettled, selectUnanswered, selectStuck, stepResetUnsettled, stepResetUnanswered,
	))
}
