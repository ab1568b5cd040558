//go:build newkind

package newkind

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

func TestMain(m *testing.M) {
	simnode.Main()
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func TestAnArchiveIsMountedReadOnly(t *testing.T) {
	n := agenttest.NewNode(t)
	n.MakeSharedDir("archive/2024", 0o777, "thesis")
	p := n.RunningPod("pod")
	p.Grant(grant.Mount{Kind: "archive", Source: "archive/2024", Target: "old", Mode: grant.ReadWrite})
	p.MustReport(grant.StateReady, []string{"old"}, nil)
	if _, err := p.Ctr.ReadFile(simnode.DefaultMountPath + "/old/thesis"); err != nil {
		t.Error(err)
	}
	if err := p.Ctr.WriteFile(simnode.DefaultMountPath+"/old/more", nil, 0o644); err == nil {
		t.Error("it can be written to")
	}
}

func TestTheCommandKnowsIt(t *testing.T) {
	var out, errs bytes.Buffer
	cli.Run(t.Context(), cli.Invocation{Args: []string{"node-mounts", "grant", "--help"}, In: strings.NewReader(""), Out: &out, Err: &errs})
	if !strings.Contains(out.String()+errs.String(), "archive") {
		t.Errorf("grant --help does not name it:\n%s%s", &out, &errs)
	}
}
