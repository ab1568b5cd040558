package chart

import (
	"errors"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/verify"
)

// wantVerdicts runs verify, and compares the verdicts of some checks.
func wantVerdicts(t *testing.T, j *judge, want map[string]verify.Status) {
	t.Helper()
	silent := &agentclienttest.Fake{}
	silent.AddFailing(nodeOne, errors.ErrUnsupported) // there is no kubelet to run a command
	facts := verify.Gather(t.Context(), verify.Cluster{API: j.admin, Agents: silent, Settings: verify.Settings{AgentNamespace: namespace}})
	results := verify.Evaluate(facts)
	for check, status := range want {
		got := slices.DeleteFunc(slices.Clone(results), func(r verify.Result) bool { return r.Check != check })
		if len(got) != 1 || got[0].Status != status {
			t.Errorf("%s: got %+v, want %s", check, got, status)
		}
	}
}
