package agent_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// deletableSecret is a Secret with a token.
type deletableSecret struct{ isDeleted atomic.Bool }

func (s *deletableSecret) Read(_ context.Context, ref secret.Ref) (secret.Data, error) {
	if s.isDeleted.Load() {
		return secret.Data{}, &grant.Refusal{Code: grant.CodeSecretRefused, Message: "the Secret " + ref.Name + " does not exist"}
	}
	return secret.NewData(map[string][]byte{"token": []byte("right")}), nil
}

// newPrivateNodes returns two nodes with a private repository, and its Secret.
func newPrivateNodes(t *testing.T) (first, second *gitNode, token *deletableSecret) {
	first, second = newCopyNodes(t, &gitserver.HTTPS{Username: "x-access-token", Password: "right"})
	token = &deletableSecret{}
	for _, n := range []*gitNode{first, second} {
		n.Secrets, n.Policy.Credentials = token, true
		n.Restart()
	}
	return first, second, token
}

func restoredBases(n *agenttest.Node) []string {
	found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "bases/ready/*"))
	return found
}

func awaitHead(n *agenttest.Node, what string, holds func(records.Record) bool) records.Record {
	n.T.Helper()
	await.Until(n.T, what, func() bool { return holds(headOf(n)) })
	return headOf(n)
}

func awaitGitBase(n *agenttest.Node) records.Record {
	n.T.Helper()
	return awaitHead(n, "the Git base is stored", func(head records.Record) bool { return !head.NeedsGit() })
}

// changeRecord acts as the controller, or as a user who can write to the store.
func changeRecord(n *agenttest.Node, ref string, change func(*records.Record)) {
	n.T.Helper()
	_, err := inStore(n, ref).Series().Update(n.T.Context(), func(head *records.Record) error {
		change(head)
		return nil
	})
	must(n.T, err)
}

// forgetGitBase makes the record look as if the agent had stopped before it committed the base.
func forgetGitBase(n *agenttest.Node) {
	n.T.Helper()
	changeRecord(n, workspaceRef, func(head *records.Record) { head.Git = records.Layer{} })
}

func TestAWorkspaceAndItsSnapshotNeedNeitherTheGitServerNorItsSecretAgain(t *testing.T) {
	t.Parallel()
	first, second, token := newPrivateNodes(t)
	first.addHistory()
	first.repo.Git("config", "http.receivepack", "true")
	plain := withSecret(copyOf(first.repository("app")), "token")
	app := workspaceOf(first.Node, plain)
	app.Branch = "main"
	origin := first.RunningPod("origin")
	mustMount(origin, app)
	awaitGitBase(first.Node)
	const describe = "git fsck --no-dangling 2>&1; git status -sb; git show-ref -d; git log --all --stat; git describe"
	want := first.copyIn(origin).run("echo work >work; git add work; git commit -qm work; echo more >>README.md; " + describe)
	snapshot := mustSnapshot(origin, "app", "work@1")
	info, err := os.Stat(packPath(first.Node, "work@1", snapshot.Git.Packs[0]))
	if must(t, err); info.Sys().(*syscall.Stat_t).Nlink != 2 {
		t.Error("the snapshot does not share the packs of its workspace's base")
	}
	suspend(origin)

	first.server.BeginOutage()
	token.isDeleted.Store(true)
	mustMount(origin, app)
	first.copyIn(origin).expect(describe, want)
	if found := restoredBases(first.Node); len(found) != 0 {
		t.Errorf("the node that has the workspace's checkout has restored %v", found)
	}
	suspend(origin)
	resumed, copied := second.RunningPod("resumed"), second.RunningPod("copied")
	for range 2 { // the second time, each is granted again after a revocation
		mustMount(resumed, app)
		mustMount(copied, fromSnapshot(plain, withDigest(first.Node, "work@1")))
		second.copyIn(resumed).expect(describe, want)
		second.copyIn(copied).expect(describe, want)
		suspend(resumed)
		mustMount(copied)
	}
	mustMount(resumed, app)
	reboot(t, second.Node, resumed, copied)
	startAgain(resumed)
	bases, checkouts := restoredBases(second.Node), second.checkouts()
	if asked := first.server.Count("unavailable"); asked != 0 || len(bases) != 1 || len(checkouts) != 0 {
		t.Errorf("the server got %d requests, and the node has the bases %v and the checkouts %v", asked, bases, checkouts)
	}

	// Only the store gives access to a restored base.
	token.isDeleted.Store(false)
	mustRefuse(second.RunningPod("stranger"), plain, grant.CodeMountFailed, "git server")
	first.server.EndOutage()
	remote := strings.Replace(app.Source, "://", "://x-access-token:right@", 1)
	pushed := second.copyIn(resumed).run("git commit -qam more; git push -q " + remote + " HEAD:refs/heads/pushed; git rev-parse HEAD")
	if got := first.repo.Git("rev-parse", "pushed") + "\n"; got != pushed {
		t.Errorf("the server has %s, and the workspace %s", got, pushed)
	}
}

func TestGitTakesTheFilesOfARestoredBaseForUnchanged(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	app, origin, copied := copyOf(n.repository("app")), n.RunningPod("origin"), n.RunningPod("copied")
	mustMount(origin, newWorkspace(n.Node, app))
	mustSnapshot(origin, "app", "bare@1")
	mustMount(copied, fromSnapshot(app, "bare@1"))
	n.copyIn(copied).expect("git diff-index --quiet HEAD; git reset -q --hard; git status -s", "")
	if found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*/disk/upper/README.md")); len(found) > 0 {
		t.Errorf("git has rewritten %v", found)
	}
	other := podOfUser(n.Node, "other", 2000, groupID)
	mustMount(other, fromSnapshot(app, "bare@1"))
	gitAs(other, 2000, "app", "diff-index", "--quiet", "HEAD")
	gitAs(other, 2000, "app", "commit", "--allow-empty", "-m", "mine")
}

// An index that Git has written belongs to the workspace, and records the inodes and ctimes of the first node's base.
func TestAfterAMoveGitStatusKeepsAResetFromRewritingTheBase(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	app := workspaceOf(first.Node, copyOf(first.repository("app")))
	origin := first.RunningPod("origin")
	mustMount(origin, app)
	first.copyIn(origin).run("echo old >prod; echo new >next; touch -d 2020-01-01 prod next; git add .; git commit -qm work")
	suspend(origin)
	moved := second.RunningPod("moved")
	mustMount(moved, app)
	git := second.copyIn(moved)
	rewritesBase := func(script string) bool {
		git.run(script)
		found, _ := filepath.Glob(filepath.Join(second.Overlay.Root, "copies/*/disk/upper/README.md"))
		return len(found) > 0
	}
	if rewritesBase("cp -p .git/index .git/moved; git status; git reset --hard") {
		t.Error("the reset rewrites the base after git status")
	}

	// The settings that would make git status unnecessary hide a replaced file.
	git.expect("mv next prod; git -c core.checkStat=minimal -c core.trustctime=false diff --name-only prod", "")
	git.expect("git diff --name-only prod", "prod\n")

	if !rewritesBase("mv .git/moved .git/index; git reset --hard") {
		t.Error("the reset needs no git status: remove that limit from the pages")
	}
}

func TestTheFirstMountOfAWorkspaceAsksTheHostAlthoughTheNodeHasTheCommit(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	app := copyOf(n.repository("app"))
	mustMount(n.RunningPod("earlier"), app)
	n.server.BeginOutage()
	mustRefuse(n.RunningPod("refused"), workspaceOf(n.Node, app), grant.CodeMountFailed, "git server")
	n.server.EndOutage()
	mustMount(n.RunningPod("pod"), workspaceOf(n.Node, app))
	if found := n.checkouts(); len(found) != 1 {
		t.Errorf("the node has the checkouts %v", found)
	}
}

func TestAnotherURLGetsAStoredBaseOnlyOnceItHasServedTheCommit(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	other := gitserver.NewRepository(t, first.repo.Root, "team/other.git")
	other.CommitFiles("main", map[string]string{"README.md": "other\n"})
	app, p := workspaceOf(first.Node, copyOf(first.repository("app"))), first.RunningPod("pod")
	mustMount(p, app)
	write(p, "app/work", "work")
	mustSnapshot(p, "app", "work@1")
	suspend(p)

	moved := app
	moved.Source = first.server.URL(other.Name)
	copied := fromSnapshot(moved, "work@1")
	copied.Workspace, copied.SaveInterval = "", 0
	for i, m := range []grant.Mount{moved, copied} {
		for _, n := range []*gitNode{first, second} {
			refused := n.RunningPod(fmt.Sprint("refused", i))
			mustRefuse(refused, m, grant.CodeMountFailed, "came from another URL")
			mustMount(refused)
		}
	}
	if got := headOf(first.Node).Base.Source; got != app.Source {
		t.Fatalf("the record has the URL %s", got)
	}

	other.Git("fetch", first.repo.Dir(), "main:moved")
	mustMount(p, moved)
	suspend(p)
	first.server.BeginOutage()
	next := second.RunningPod("next")
	mustRefuse(next, app, grant.CodeMountFailed, "came from another URL")
	mustMount(next, moved)
	mustRead(next, "app/work", "work")
	mustRead(next, "app/README.md", "read me\n")
}

func TestABaseThatExceedsItsLimitHoldsBackNoChange(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	app, p := workspaceOf(first.Node, copyOf(first.repository("app"))), first.RunningPod("pod")
	mustMount(p, app)
	awaitGitBase(first.Node)
	first.StopAgent()
	forgetGitBase(first.Node)
	first.limits.Bytes = 100
	first.Restart()
	write(p, "app/work", "saved")
	if result := saveNow(p, "app"); result.Failure.Code != grant.CodeLimitExceeded {
		t.Errorf("the result of a save without the base is %+v", result)
	}
	write(p, "app/work", "final")
	suspend(p)
	head := headOf(first.Node)
	files, err := os.ReadDir(storeDir(first.Node, workspaceRef) + "/packs")
	if must(t, err); head.Git.Exists() || head.IsOpen() || len(files) != len(head.Packs) {
		t.Fatalf("the store has %v, and the head %+v", files, head)
	}

	next := second.RunningPod("next")
	mustMount(next, app)
	mustRead(next, "app/work", "final")
	awaitGitBase(first.Node)
}

func TestTheFinalSaveAfterARebootStoresTheBase(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	app, p := workspaceOf(first.Node, copyOf(first.repository("app"))), first.RunningPod("pod")
	mustMount(p, app)
	write(p, "app/work", "work")
	awaitGitBase(first.Node)
	first.server.BeginOutage()
	powerOff(t, first.Node, p)
	must(t, os.Remove(filepath.Join(onlyCopyDir(first.Node), "granted"))) // as after a revocation
	must(t, os.RemoveAll(filepath.Join(first.Root, "journal")))
	forgetGitBase(first.Node)
	first.BootID += "+"
	first.Restart()
	awaitHead(first.Node, "the workspace is released", func(head records.Record) bool { return head.Released })

	next := second.RunningPod("next")
	mustMount(next, app)
	second.copyIn(next).expect("git status -s; cat README.md", "?? work\nread me\n")
}

func onlyCopyDir(n *agenttest.Node) string {
	found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*"))
	if len(found) != 1 {
		n.T.Fatalf("the node has the copies %v", found)
	}
	return found[0]
}

// damageGitBase changes one byte of a file in the Git base of a directory.
func damageGitBase(n *agenttest.Node, ref, content string) {
	n.T.Helper()
	path := packPath(n, ref, storedHead(n, ref).Git.Packs[0])
	stored, err := os.ReadFile(path)
	must(n.T, err)
	at := bytes.LastIndex(stored, []byte(content))
	if at < 0 {
		n.T.Fatalf("the base does not have %q", content)
	}
	stored[at] ^= 1
	must(n.T, os.WriteFile(path, stored, 0o600))
}

func TestADamagedGitBaseIsHealedFromANodeOrFromTheServer(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	app, p := workspaceOf(first.Node, copyOf(first.repository("app"))), first.RunningPod("pod")
	mustMount(p, app)
	write(p, "app/work", "work")
	mustSave(p, "app")
	first.server.BeginOutage()
	damageGitBase(first.Node, workspaceRef, "read me\n")
	if damage := checkWorkspace(first.Node); damage.Count != 1 {
		t.Fatalf("the check has found %+v", damage)
	}
	suspend(p)
	if recorded, found := headOf(first.Node).Damage, checkWorkspace(first.Node); recorded.Exists() || found.Exists() {
		t.Fatalf("after the final save, the record has %+v, and a check finds %+v", recorded, found)
	}

	damageGitBase(first.Node, workspaceRef, "read me\n")
	refused := second.RunningPod("refused")
	mustRefuse(refused, app, grant.CodeWorkspaceRefused, "README.md")
	mustMount(refused)
	accepted := app
	accepted.Takeover = headOf(first.Node).Damage.Name()
	next := second.RunningPod("next")
	for range 2 {
		mustMount(next, accepted)
		second.copyIn(next).expect("git status -s", " D README.md\n?? work\n")
		suspend(next)
	}
	if head := headOf(first.Node); len(head.Takeovers) != 1 || !head.HasDamagedGit() {
		t.Fatalf("after the loss was accepted, the head is %+v", head)
	}

	first.server.EndOutage()
	mustMount(next, app)
	mustRead(next, "app/README.md", "read me\n")
	awaitGitBase(first.Node)
	if damage := checkWorkspace(first.Node); damage.Exists() {
		t.Errorf("the check still finds %+v", damage)
	}
}

func TestACopyGetsNoOtherBaseThanItsSnapshotNames(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	app, origin := copyOf(n.repository("app")), n.RunningPod("origin")
	n.commit = n.repo.CommitFiles("main", map[string]string{"README.md": "forged\n"}, n.commit)
	mustMount(origin, newWorkspace(n.Node, app), newWorkspace(n.Node, copyOf(n.repository("forged"))))
	mustSnapshot(origin, "app", "genuine@1")
	forged := mustSnapshot(origin, "forged", "forged@2").Git
	for _, p := range forged.Packs {
		must(t, os.Link(packPath(n.Node, "forged@2", p), packPath(n.Node, "genuine@1", p)))
	}
	changeRecord(n.Node, "genuine@1", func(head *records.Record) { head.Git = forged })

	copied, p := fromSnapshot(app, withDigest(n.Node, "genuine@1")), n.RunningPod("copied")
	mustMount(p, copied)
	mustRead(p, "app/README.md", "read me\n")
}

func TestAPodRestoresNoMoreBasesThanItCouldCheckOut(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	second.limits.Bytes = 1 // a lower setting must not lock a user out
	second.Restart()
	origin := first.RunningPod("origin")
	var copies []grant.Mount
	for i := range 2 {
		first.commit = first.repo.CommitFiles("main", map[string]string{"README.md": fmt.Sprint(i)})
		app, ref := copyOf(first.repository(fmt.Sprint("app", i))), fmt.Sprint("app@", i)
		mustMount(origin, newWorkspace(first.Node, app))
		mustSnapshot(origin, app.Target, ref)
		copies = append(copies, fromSnapshot(app, ref))
	}
	p := second.RunningPod("pod")
	mustMount(p, copies[0])
	mustRefuse(p, copies[1], grant.CodeMountFailed, "kinds.git.checkoutSize")
	mustMount(second.RunningPod("other"), copies[1])
}
