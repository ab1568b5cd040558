package agent_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// promote acts as the controller for the workspace that p has mounted, and returns the result.
func promote(p *agenttest.Pod, fork grant.Mount) records.Rewind {
	p.N.T.Helper()
	head, err := inStore(p.N, workspaceRef).RequestPromotion(p.N.T.Context(), inStore(p.N, fork.Workspace))
	must(p.N.T, err)
	p.NameRecord(head.Writer.ID, head.Number)
	return awaitRewind(p)
}

func mustPromote(p *agenttest.Pod, fork grant.Mount) records.Rewind {
	p.N.T.Helper()
	rewind := promote(p, fork)
	if !rewind.HasSucceeded() {
		p.N.T.Fatalf("the promotion is %+v", rewind)
	}
	return rewind
}

func TestAPromotionKeepsAllAttributesOfTheForkAndCanBeUndone(t *testing.T) {
	t.Parallel()
	const forkUser = 2000
	n := newCopyNode(t)
	p, parent := n.RunningPod("parent"), workspaceOf(n, scratch("w"))
	describe := func() map[string]string { return describeFiles(t, pathIn(p, "w/"), userID, groupID) }
	mustMount(p, parent)
	createFilesOfEveryKind(t, pathIn(p, "w/"))
	write(p, "w/program", string(randomBytes(40_000)))
	must(t, os.Chmod(pathIn(p, "w/program"), 0o755|fs.ModeSetuid))
	mustSave(p, "w")
	winner, fork := podOfUser(n, "winner", forkUser, forkUser), forkFrom(n, parent, "winner@f1")
	write(p, "w/later", "only in the parent")
	before := describe()

	mustMount(winner, fork)
	root := pathIn(winner, "w/")
	createSparseFiles(t, root)
	must(t, errors.Join(os.Rename(root+"setgid", root+"sticky/moved"), os.Remove(root+"own"), os.Link(root+"acl", root+"linked")))
	want := describeFiles(t, root, forkUser, forkUser)
	mustSave(winner, "w")
	restores := operations(n, "restore")
	rewind := mustPromote(p, fork)
	wantSameFiles(t, want, describe())
	if rewind.Checkpoint.Added > 8192 || operations(n, "restore") != restores {
		t.Errorf("the promotion was not a small change in place: %+v", rewind)
	}
	mustRewind(p, rewind.Previous.Number)
	wantSameFiles(t, before, describe())

	// The fork has deleted the other name of this file, so the promoted tree has a link with only one.
	mustRewind(p, rewind.Checkpoint.Number)
	must(t, os.Link(pathIn(p, "w/sticky/moved/link"), pathIn(p, "w/again")))
	mustResumeElsewhere(p, copyNodeBeside(t, n).RunningPod("next"), parent)
}

func TestAPromotionFollowsRenamesAndDeletionsThroughASnapshotAndARepository(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	first.commit = first.repo.CommitFiles("main", map[string]string{"a/1": "1", "a/2": "2", "a/3": "3", "a/sub/4": "4", "old/5": "5"})
	app, a, b := copyOf(first.repository("app")), first.RunningPod("a"), second.RunningPod("b")
	mustMount(a, newWorkspace(first.Node, app))
	first.copyIn(a).run("mv a b; rm b/1; echo s | tee b/snapshot b/gone")
	mustSnapshot(a, "app", "base@1")
	suspend(a)
	parent := workspaceOn(first.Node, app, "base@1")
	mustMount(a, parent)
	first.copyIn(a).run("mkdir in; mv b in/c; rm in/c/2; echo p | tee in/c/parent in/c/gone2")
	mustSave(a, "app")
	fork := forkFrom(first.Node, parent, "winner@f1")
	mustMount(b, fork)
	second.copyIn(b).run("mv in/c d; mv d/sub in/e; rm -r d/3 d/gone* old; mkdir old; echo f >old/fork")
	const describe = "ls -R; grep -r . d in old | sort; git --no-optional-locks status --short"
	want := second.copyIn(b).run(describe)
	suspend(b)

	restores := operations(first.Node, "restore")
	if mustPromote(a, fork); operations(first.Node, "restore") != restores {
		t.Error("the parent's files were not changed in place")
	}
	first.copyIn(a).expect(describe, want)
	suspend(a)
	must(t, inStore(first.Node, fork.Workspace).Purge(t.Context()))
	mustMount(b, parent)
	second.copyIn(b).expect(describe, want)
}

func TestAFullForkIsPromotedIntoAnEmptyParentButNotIntoAFullOne(t *testing.T) {
	t.Parallel()
	for name, create := range waysToFillAWorkspace() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCopyNode(t)
			p, parent := n.RunningPod("parent"), workspaceOf(n, scratch("w"))
			changeRecord(n, workspaceRef, func(head *records.Record) { head.Object.Size = parent.Size })
			mustMount(p, parent)
			suspend(p)
			winner, fork := n.RunningPod("winner"), forkFrom(n, parent, "first@f1")
			mustMount(winner, fork)
			untilFull(t, filepath.Join(winner.VolumePath(), "w"), 1, create)
			want := describeTree(winner, "w")
			suspend(winner)
			head, err := inStore(n, workspaceRef).RequestPromotion(t.Context(), inStore(n, fork.Workspace))
			must(t, err)
			_, err = checkpoints.Rewind(t.Context(), inStore(n, workspaceRef).Series(), head.Rewind.Request, nil)
			must(t, err)
			mustMount(p, parent)

			fork = forkFrom(n, parent, "second@f2")
			mustMount(winner, fork)
			replaceContent(t, filepath.Join(winner.VolumePath(), "w/more"), 100, create)
			suspend(winner)
			if got := promote(p, fork); got.Reason != records.ReasonRewindFailed || !strings.Contains(got.Message, "increase its size") {
				t.Errorf("the second promotion is %+v", got)
			}
			mustHaveTree(p, "w", want)
		})
	}
}
