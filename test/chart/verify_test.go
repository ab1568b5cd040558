package chart

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/internal/cli/verify"
)

// silent are agents that cannot be queried: there is no kubelet to run a command.
type silent struct{}

func (silent) Nodes(context.Context) ([]verify.AgentResponse, error) {
	return []verify.AgentResponse{{Node: nodeOne, Err: errors.ErrUnsupported}}, nil
}

// wantVerdicts runs verify, and compares the verdicts of some checks.
func wantVerdicts(t *testing.T, j *judge, want map[string]verify.Status) {
	t.Helper()
	facts := verify.Gather(t.Context(), verify.Cluster{API: j.admin, Agents: silent{}, Settings: verify.Settings{AgentNamespace: namespace}})
	results := verify.Evaluate(facts)
	for check, status := range want {
		got := slices.DeleteFunc(slices.Clone(results), func(r verify.Result) bool { return r.Check != check })
		if len(got) != 1 || got[0].Status != status {
			t.Errorf("%s: got %+v, want %s", check, got, status)
		}
	}
}
