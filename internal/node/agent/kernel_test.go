package agent_test

import (
	"errors"
	"maps"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

const in = simnode.DefaultMountPath + "/"

func TestTheStatusReportsACreatedDirectoryAndSuggestsASimilarName(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.MakeSharedDir("datasets/penguins/2024", 0o755, "train")
	n.MakeSharedDir("models/llama/7b", 0o755)
	n.MakeSharedDir("home/adam", 0o755)
	p := n.RunningPod("pod")
	p.Grant(
		home("datasets/penguins", "there"), home("datasets/penguns", "slip"), home("models/lamma/7b", "above"),
		home("datasets/walruses", "other"), home("home/adas", "person"),
	)
	st := p.MustReport(grant.StateReady, []string{"above", "other", "person", "slip", "there"}, nil)
	want := map[string]string{
		"slip": "new, empty folder: did you mean datasets/penguins?", "above": "new, empty folder: did you mean models/llama/7b?", "other": "new, empty folder",
		"person": "new, empty folder", // whose names are private
	}
	if !maps.Equal(st.Messages, want) {
		t.Errorf("the messages are %v, want %v", st.Messages, want)
	}
	n.Restart()
	if st := p.MustReport(grant.StateReady, st.Mounted, nil); !maps.Equal(st.Messages, want) {
		t.Errorf("after a restart of the agent the messages are %v", st.Messages)
	}
}

func TestAHomeFolderIsMountedAndUnmountedInARunningPod(t *testing.T) {
	n := agenttest.NewNode(t)
	n.MakeSharedDir("datasets/mnist", 0o755, "train")
	p := n.RunningPod("pod-1")
	p.Grant(
		grant.Mount{Kind: grant.KindHome, Source: "home/users/u1", Target: "u1", AllowExec: true},
		grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/mnist", Target: "mnist", Mode: grant.ReadOnly},
	)
	p.MustReport(grant.StateReady, []string{"mnist", "u1"}, nil)

	user := p.Ctr.AsUser(1000, 100)
	if err := user.WriteFile(in+"u1/hello", []byte("hi"), 0o644); err != nil {
		t.Errorf("writing into the home: %v", err)
	}
	if b, err := user.ReadFile(in + "mnist/train"); err != nil || string(b) != "train\n" {
		t.Errorf("reading the dataset: %q, %v", b, err)
	}
	if err := p.Ctr.WriteFile(in+"mnist/x", nil, 0o644); !errors.Is(err, unix.EROFS) {
		t.Errorf("writing into the dataset: %v, want EROFS", err)
	}
	if err := p.Ctr.Mkdir(in+"planted", 0o755); !errors.Is(err, unix.EROFS) {
		t.Errorf("making a folder in the volume: %v, want EROFS", err)
	}

	p.Grant()
	p.MustReport(grant.StateReady, nil, nil)
	if names, err := p.Ctr.ReadDir(in); err != nil || len(names) != 0 {
		t.Errorf("after the revocation: %v, %v", names, err)
	}
	p.Annotate(nil)
	p.Reconcile()
	if left := n.RemainingMounts(); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}
