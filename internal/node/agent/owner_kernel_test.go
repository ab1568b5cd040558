package agent_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

func podRunningAs(t *testing.T, ids plan.SecurityContext) (*agenttest.Node, *agenttest.Pod) {
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	n.API.Update(p.UID, func(api *plan.Pod) { api.SecurityContext = ids })
	return n, p
}

func id(n int64) *int64 { return &n }

func ownerOf(t *testing.T, path string) string {
	t.Helper()
	var st unix.Stat_t
	must(t, unix.Stat(path, &st))
	return fmt.Sprintf("%d:%d", st.Uid, st.Gid)
}

func TestACreatedHomeFolderBelongsToThePodsUser(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		ids         plan.SecurityContext
		named, want string
	}{
		"no user":           {want: "1000:100"},
		"user and group":    {ids: plan.SecurityContext{RunAsUser: id(2000), RunAsGroup: id(2001), FSGroup: id(5)}, want: "2000:2001"},
		"user and fsGroup":  {ids: plan.SecurityContext{RunAsUser: id(2000), FSGroup: id(5)}, want: "2000:5"},
		"only a user":       {ids: plan.SecurityContext{RunAsUser: id(2000)}, want: "2000:100"},
		"the grant's owner": {ids: plan.SecurityContext{RunAsUser: id(0)}, named: "7:8", want: "7:8"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, p := podRunningAs(t, c.ids)
			m := home("home/users/ada", "ada")
			m.Owner = c.named
			p.Grant(m)
			p.MustReport(grant.StateReady, []string{"ada"}, nil)
			before := seenBy(t, p.Ctr)["ada"][0]
			must(t, p.Ctr.Chdir(in+"ada")) // keeps the mount's ID from being reused
			m.Owner = "9:9"
			p.Grant(m)
			p.MustReport(grant.StateReady, []string{"ada"}, nil)
			if got := ownerOf(t, filepath.Join(n.SharedVolume, m.Source)); got != c.want || seenBy(t, p.Ctr)["ada"][0] != before {
				t.Errorf("it belongs to %s, want %s, and must not have been remounted", got, c.want)
			}
		})
	}
}

func TestAMountThatThePodsUserCannotWriteIsReportedUntilItIsFixed(t *testing.T) {
	t.Parallel()
	n, p := podRunningAs(t, plan.SecurityContext{RunAsUser: id(2000), RunAsGroup: id(2000), SupplementalGroups: []int64{300}})
	other, team, locked := n.MakeSharedDir("other", 0o775), n.MakeSharedDir("team", 0o770), n.MakeSharedDir("locked", 0o555)
	must(t, os.Chown(other, 1000, 100))
	must(t, os.Chown(team, 1000, 300))
	must(t, os.Chown(locked, 2000, 2000)) // by its user, who must be able to start and undo it
	p.Grant(home("other", "a"), dataset("other", "b"), home("team", "c"), home("locked", "d"))
	all := []string{"a", "b", "c", "d"}
	for range 2 {
		st := p.MustReport(grant.StateDegraded, all, codes("a", "NOT_WRITABLE"))
		if !strings.Contains(st.Messages["a"], "user 2000") || !strings.Contains(st.Messages["a"], "1000:100 and the mode 0775") {
			t.Errorf("the message is %q", st.Messages["a"])
		}
		n.Restart()
	}
	if got := ownerOf(t, other); got != "1000:100" {
		t.Errorf("an existing directory now belongs to %s", got)
	}
	p.Reconcile()
	must(t, os.Chown(other, 2000, 100))
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, all, nil)
}

func TestADeletedSourceIsMountedAgainOnceItIsRestored(t *testing.T) {
	t.Parallel()
	for name, restoredAtOnce := range map[string]bool{"later": false, "before the agent notices": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, p := podRunningAs(t, plan.SecurityContext{})
			p.Grant(home("h", "u"))
			p.MustReport(grant.StateReady, []string{"u"}, nil)
			must(t, p.Ctr.Chdir(in+"u"))
			must(t, os.RemoveAll(filepath.Join(n.SharedVolume, "h")))
			if !restoredAtOnce {
				must(t, n.Agent.Resync(t.Context()))
				p.Reconcile()
				p.MustReport(grant.StateDegraded, []string{"u"}, codes("u", "MOUNT_DEAD"))
				absent(t, filepath.Join(n.SharedVolume, "h"))
			}
			n.MakeSharedDir("h", 0o755, "restored")
			must(t, n.Agent.Resync(t.Context()))
			p.Reconcile()
			p.MustReport(grant.StateDegraded, []string{"u"}, codes("u", "HELD")) // its working directory is still the deleted one
			if _, err := p.Ctr.ReadFile(in + "u/restored"); err != nil {
				t.Error(err)
			}
			must(t, p.Ctr.Chdir(in+"u"))
			p.MustReport(grant.StateReady, []string{"u"}, nil)
		})
	}
}
