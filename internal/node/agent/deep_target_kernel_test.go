package agent_test

import (
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

func TestNestedTargetsAreMountedAndUnmounted(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	asked := func(target string) grant.Mount {
		return grant.Mount{Kind: grant.KindHome, Source: "home/" + target, Target: target, Mode: grant.ReadWrite}
	}
	p.Grant(asked("models/nlp/bert"), asked("models/yolo"), asked("ada"))
	p.MustReport(grant.StateReady, []string{"ada", "models/nlp/bert", "models/yolo"}, nil)
	must(t, p.Ctr.WriteFile(in+"models/nlp/bert/f", []byte("bert"), 0o644))

	// What an agent finds when it starts is what is mounted.
	n.Restart()
	p.Grant(asked("models/nlp/bert"), asked("ada"))
	p.MustReport(grant.StateReady, []string{"ada", "models/nlp/bert"}, nil)
	if names, err := p.Ctr.ReadDir(in + "models"); err != nil || len(names) != 1 {
		t.Errorf("models has %v, %v", names, err)
	}

	// A folder takes the place of those in it, and gives it back.
	p.Grant(asked("models"))
	p.MustReport(grant.StateReady, []string{"models"}, nil)
	must(t, p.Ctr.WriteFile(in+"models/f", []byte("all"), 0o644))
	p.Grant(asked("models/nlp/bert"))
	p.MustReport(grant.StateReady, []string{"models/nlp/bert"}, nil)
	if b, err := p.Ctr.ReadFile(in + "models/nlp/bert/f"); err != nil || string(b) != "bert" {
		t.Errorf("the file is %q, %v", b, err)
	}
	p.Grant()
	p.MustReport(grant.StateReady, nil, nil)
	if names, err := p.Ctr.ReadDir(in); err != nil || len(names) != 0 {
		t.Errorf("left: %v, %v", names, err)
	}
}
