package system_test

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// firstStatusIsComplete: a reader that takes the first status for its hash as final, as
// Datalayer's Operator does, starts its sandbox with the slow repository.
func firstStatusIsComplete(t *testing.T, c *cluster) {
	stalled, release := context.WithCancel(t.Context())
	defer release()
	root, server := t.TempDir(), &gitserver.HTTPS{BeforeUploadPack: func(*http.Request) { <-stalled.Done() }}
	repo := gitserver.NewRepository(t, root, "team/tutorial.git")
	commit := repo.CommitFiles("main", map[string]string{"README.md": "read me\n"})
	server.Start(t, root)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(ca, server.CA(), 0o644))
	n := c.node(t)
	p := n.run("sandbox")
	n.startAgent(agentOptions{config: []agenttest.Configure{agenttest.Git(server.Address(), ca)}})

	set := []grant.Mount{home("home/users/ada", "ada"), {Kind: grant.KindGit, Source: server.URL(repo.Name), Revision: commit, Target: "code"}}
	asked := p.ask(set...)
	eventually(t, "an Event about the progress", func() string {
		if st := p.ready(); st != nil {
			t.Fatalf("while the repository is pending, the status is %+v", st)
		}
		events, err := c.admin.CoreV1().Events(n.namespace).List(t.Context(), metav1.ListOptions{FieldSelector: "reason=NodeMountsPending"})
		must(t, err)
		if len(events.Items) == 0 || !strings.Contains(events.Items[0].Message, "mounted: ada (home/users/ada)") {
			return "the Events are " + events.String()
		}
		return ""
	})
	release()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	st, err := n.operator.Wait(ctx, asked)
	must(t, err)
	p.mustBeReady(st, set)
	if _, err := p.ctr.ReadFile(in + "code/README.md"); err != nil {
		t.Error(err)
	}
	p.delete()
}

// deletedNamespace: the agent has no Role in the first namespace of its list.
func deletedNamespace(t *testing.T, c *cluster) {
	n := c.node(t)
	p := n.run("sandbox")
	n.startAgent(agentOptions{config: []agenttest.Configure{func(c *agentconfig.Config) { c.Namespaces = append(c.Namespaces, "deleted") }}})
	p.grant(twoFolders()...)
	n.agent.WaitForLog("cannot be watched")
	p.delete()
}
