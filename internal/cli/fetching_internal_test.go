package cli

import (
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

func TestAFetchShowsItsProgress(t *testing.T) {
	fetching := nodeview.Mount{State: nodeview.StateFetching, Progress: &nodeview.Progress{Phase: "fetching", Bytes: 3 << 19}}
	notReady := string(grant.CodeNotReady)
	for name, c := range map[string]struct {
		target, want targetSummary
		mount        nodeview.Mount
	}{
		"no status yet":         {targetSummary{State: targetPending}, targetSummary{State: targetFetching, Reason: "fetching, 1.5 MiB so far"}, fetching},
		"reported as not ready": {targetSummary{State: targetFailed, Code: notReady, Reason: "wait"}, targetSummary{State: targetFetching, Code: notReady, Reason: "fetching, 1.5 MiB so far"}, fetching},
		"failed otherwise":      {targetSummary{State: targetFailed, Code: "X"}, targetSummary{State: targetFailed, Code: "X"}, fetching},
		"ending":                {targetSummary{State: stateTerminating}, targetSummary{State: stateTerminating}, fetching},
		"mounted by now":        {targetSummary{State: targetPending}, targetSummary{State: targetPending}, nodeview.Mount{State: "mounted"}},
		"not begun":             {targetSummary{State: targetPending}, targetSummary{State: targetFetching, Reason: "starting, 0 B so far"}, nodeview.Mount{State: nodeview.StateFetching, Progress: &nodeview.Progress{}}},
		"just less than 1":      {targetSummary{State: targetPending}, targetSummary{State: targetFetching, Reason: "writing, 1023 B so far"}, nodeview.Mount{State: nodeview.StateFetching, Progress: &nodeview.Progress{Phase: "writing", Bytes: 1023}}},
	} {
		if c.target.setFetchProgress(c.mount); c.target != c.want {
			t.Errorf("%s: %+v, want %+v", name, c.target, c.want)
		}
	}
}
