package agent_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/gitserver"
)

func forUser(user string, m grant.Mount) grant.Mount {
	m.User = user
	return m
}

// mustListCopies checks the copies of the status and of /gateway, as "TARGET USER MOUNTED" in any order.
func mustListCopies(p *agenttest.Pod, want ...string) {
	t := p.N.T
	t.Helper()
	p.Reconcile()
	st, got := p.Status(), []string{}
	if st == nil {
		t.Fatal("there is no status")
		return
	}
	for _, c := range st.Copies {
		got = append(got, fmt.Sprint(c.Target, " ", c.User, " ", c.Mounted))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Fatalf("the copies are %q, want %q", got, want)
	}
	for _, view := range p.N.Agent.Views() {
		if view.UID == p.UID && !slices.Equal(view.Copies, st.Copies) {
			t.Errorf("/gateway lists %+v", view.Copies)
		}
	}
}

func TestACopyOutlivesItsGrantItsLabelTheAgentAndAReboot(t *testing.T) {
	t.Parallel()
	n, events := agenttest.NewNode(t), &recordedEvents{}
	n.Events = events
	p, work := enableCopyOnWrite(n).RunningPod("pod"), forUser("ada", scratch("work"))
	mustMount(p, work)
	must(t, writeSynced(filepath.Join(p.VolumePath(), "work/notes"), "kept"))
	first := mountedCopy(p, "work")
	for _, pooled := range []bool{true, false} {
		n.API.Update(p.UID, func(api *plan.Pod) { api.Pooled = pooled })
		p.Annotate(nil)
		mustListCopies(p, "work ada false")
		mustRead(p, "work/notes", "")
		n.Restart()
		mustListCopies(p, "work ada false")
		mustMount(p, work)
		mustRead(p, "work/notes", "kept")
	}
	mustMount(p)
	reboot(t, n, p)
	startAgain(p)
	mustListCopies(p, "work ada false")
	mustMount(p, work)
	mustRead(p, "work/notes", "kept")
	if now := mountedCopy(p, "work"); now != first || first.Size != grant.MinSize || strings.Contains(events.String(), agent.ReasonDiscarded) {
		t.Errorf("the copy was %+v and is %+v, with the events %s", first, now, events)
	}

	p.Annotate(nil)
	discard(p, first)
	mustHaveNoCopies(t, n)
	if !strings.Contains(events.String(), first.ID+" was discarded") {
		t.Errorf("the events are %s", events)
	}
	requestDiscards(p)
	if p.Reconcile(); p.Status() != nil || len(n.Agent.Views()) > 0 {
		t.Errorf("the status is %+v, and /gateway has %+v", p.Status(), n.Agent.Views())
	}
}

func TestAnUnmountedCopyEndsWithItsPodAndNotBefore(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*agenttest.Pod){
		"deleted":     func(p *agenttest.Pod) { p.N.API.Delete(p.UID) },
		"terminating": func(p *agenttest.Pod) { p.N.API.Update(p.UID, func(api *plan.Pod) { api.Terminating = true }) },
		"finished":    func(p *agenttest.Pod) { p.N.API.Update(p.UID, func(api *plan.Pod) { api.Finished = true }) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var trail strings.Builder
			n := agenttest.NewNode(t)
			n.AuditLog = slog.New(slog.NewTextHandler(&trail, nil))
			p := enableCopyOnWrite(n).RunningPod("pod")
			id := mustMount(p, scratch("s")).Copies[0].ID
			p.Annotate(nil)
			must(t, p.Ctr.Stop())
			p.Reconcile()

			// So it looks after a reboot, if the agent's Role is missing.
			n.API.HideFromCache(p.UID, true)
			n.API.SetError(agent.ErrForbidden)
			p.Reconcile()
			n.API.HideFromCache(p.UID, false)
			n.API.SetError(nil)
			mustListCopies(p, "s  false")

			end(p)
			p.Reconcile()
			clean(t, n, p)
			mustHaveNoCopies(t, n)
			if !regexp.MustCompile(`action=discard .* target=s .*copy=` + id).MatchString(trail.String()) {
				t.Errorf("the audit trail is %s", &trail)
			}
		})
	}
}

func TestAnotherUserGetsAnotherCopyAndCannotReachTheFirst(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, ada, bob := n.RunningPod("pod"), forUser("ada", scratch("work")), forUser("bob", scratch("work"))
	mustMount(p, ada)
	write(p, "work/ada", "private")
	adas := mountedCopy(p, "work")
	must(t, p.Ctr.Chdir(in+"work"))

	st := settle(p, bob, forUser("bob", home("h/bob", "home")))
	if len(st.Mounted) > 0 || st.Failed["work"] != grant.CodeHeld || !strings.Contains(st.Messages["home"], "another user") {
		t.Fatalf("while a process is in the first copy, the status is %+v", st)
	}
	must(t, p.Ctr.Chdir("/"))
	p.AwaitStatus(isReady)
	mustRead(p, "work/ada", "")
	write(p, "work/bob", "mine")
	requestDiscards(p, grant.Copy{ID: adas.ID, User: "bob"}, grant.Copy{ID: adas.ID})
	mustListCopies(p, "work ada false", "work bob true")

	mustMount(p)
	mustMount(p, ada)
	mustRead(p, "work/ada", "private")
	mustRead(p, "work/bob", "")
}

func TestARevokedCopyThatIsStillOpenIsHeldAndLosesNoWrite(t *testing.T) {
	t.Parallel()
	p := newCopyNode(t).RunningPod("pod")
	mustMount(p, scratch("s"))
	write(p, "s/open", "old")
	file, err := p.Ctr.Hold(in + "s/open")
	must(t, err)
	p.Grant()
	p.MustReport(grant.StateDegraded, nil, codes("s", "HELD"))
	must(t, p.Ctr.HeldWrite(file, []byte("new")))
	mustMount(p, scratch("s"))
	mustRead(p, "s/open", "new")
	must(t, p.Ctr.Drop(file))
}

func TestARevokedCopyOfAPrivateRepositoryReturnsOnlyWithACredentialThatTheServerAccepts(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{Username: "x-access-token", Password: "right"})
	secrets := &gitSecrets{has: map[string]map[string]string{"s": {"token": "right"}}}
	n.Secrets, n.Policy.Credentials = secrets, true
	p, anonymous := enableCopyOnWrite(n.Node).RunningPod("pod"), copyOf(n.repository("app"))
	app := withSecret(anonymous, "s")
	mustMount(p, app)
	write(p, "app/work", "kept")

	// While it stays granted, it needs no valid token.
	secrets.set("s", map[string]string{"token": "expired"})
	n.Restart()
	app.AllowExec = false
	mustMount(p, app)
	mustRead(p, "app/work", "kept")
	reset(p, "app")
	write(p, "app/work", "again")

	// Without its Secret, the entry would be out of reach of a policy that withdraws that.
	mustRefuse(p, anonymous, grant.CodeSecretRefused, "credential")

	mustMount(p)
	mustRefuse(p, app, grant.CodeSecretRefused, "credential")
	n.Restart()
	mustRefuse(p, anonymous, grant.CodeSecretRefused, "credential")
	secrets.set("s", map[string]string{"token": "right"})
	mustMount(p, app)
	mustRead(p, "app/work", "again")
}

func TestUnmountedCopiesCountAgainstTheLimitsUntilTheyAreDiscarded(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.Policy.MaxPerPod, n.Policy.MaxPerNode = 2, 3
	p, other := enableCopyOnWrite(n).RunningPod("pod"), n.RunningPod("other")
	mustMount(p, scratch("a"), scratch("b"))
	p.Annotate(nil)
	p.Reconcile()
	if st := settle(other, home("h/1", "1"), home("h/2", "2")); st.Failed[grant.WholeSet] != grant.CodeTooManyMounts {
		t.Errorf("above the node's limit, the status is %+v", st)
	}
	mustMount(p, scratch("a"))
	st := settle(p, scratch("a"), scratch("c"))
	if st.Failed[grant.WholeSet] != grant.CodeTooManyMounts || !strings.Contains(st.Messages[grant.WholeSet], "discard") {
		t.Fatalf("above the Pod's limit, the status is %+v", st)
	}
	discard(p, st.Copies[1])
	p.MustHaveStatus(grant.StateReady, []string{"a", "c"}, nil)
}

func TestACopyWithADamagedRecordIsKeptUntilItIsDiscarded(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, forUser("ada", scratch("s")))
	mustMount(p)
	records, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*/copy.json"))
	must(t, os.WriteFile(records[0], []byte("{"), 0o600))
	n.Restart()
	mustRefuse(p, forUser("ada", scratch("s")), grant.CodeMountFailed, "damaged")
	mustListCopies(p, "s ada false")
	discard(p, p.Status().Copies...)
	p.MustHaveStatus(grant.StateReady, []string{"s"}, nil)
}

func TestARepositoryWithTheModeRWIsReportedAsReadOnly(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	st := mustMount(n.RunningPod("pod"), n.repository("app"))
	if mode := n.Agent.Views()[0].Mounts[0].Mode; mode != grant.ReadOnly || !strings.Contains(st.Messages["app"], "read-only") {
		t.Errorf("/gateway has the mode %s, and the status is %+v", mode, st)
	}
}
