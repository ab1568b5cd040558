package agent_test

import (
	"testing"
	"time"

	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestASaveThatCannotKeepItsPauseThawsReportsAndBacksOff(t *testing.T) {
	t.Parallel()
	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	n.Overlay.MaxPause = time.Nanosecond
	enableCopyOnWrite(n)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.SaveInterval = 10 * time.Second
	mustMount(p, m)
	write(p, "w/file", "first")
	result := saveNow(p, "w")
	failedAt := clock.Now()
	if result.Failure.Code != grant.CodeSaveFailed {
		t.Fatalf("the result is %+v", result)
	}
	mustReportOnWorkspace(p, grant.CodeSaveFailed, "copyOnWrite.maxPause")
	write(p, "w/file", "after the thaw")

	// The clock may run ahead of the agent, which can only make the retry seem later.
	await.Until(t, "the next attempt", func() bool {
		clock.Step(2 * time.Second)
		return operationsWith(n, "save", "failure") > 1
	})
	if waited := clock.Since(failedAt); waited < 2*time.Minute {
		t.Errorf("the save was tried again after %v", waited)
	}

	// The final save needs no freeze, and the clock stands still.
	mustResumeElsewhere(p, copyNodeBeside(t, n).RunningPod("next"), m)
}
