package agent_test

import (
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/soak"
)

// randomOperation returns a command that changes files or the repository. It may fail, like a user's.
func randomOperation(r *rand.Rand, files []string) string {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	files = append(files, "new")
	return strings.NewReplacer(
		"FILE", pick(files...), "OTHER", pick(files...), "DIR", pick("a", "b", "c", "a/d"), "PLACE", pick("a", "b", "c", "b/d"),
		"NAME", fmt.Sprint("f", r.IntN(8)), "TEXT", fmt.Sprintf("%07d", r.IntN(1e7)), "COMMIT", pick("HEAD", "HEAD~", "v1", "v2"),
	).Replace(pick(
		"mv FILE OTHER", "mv FILE swap && mv OTHER FILE && mv swap OTHER", "mv FILE DIR/NAME",
		"cp -p FILE OTHER", "cp -p FILE copy && mv copy OTHER", "cp FILE OTHER", "mkdir -p DIR && cp -p FILE DIR/NAME",
		"echo TEXT >FILE", "echo TEXT >>FILE", "touch FILE", "chmod +x FILE", "chmod -x FILE", "rm FILE", "ln -sf missing FILE",
		"mv -T DIR PLACE", "mv DIR swap && mv PLACE DIR; mv swap PLACE", "rm -r DIR",
		"git add -A", "git add FILE", "git add -A && git commit -m TEXT", "git commit -am TEXT", "git mv -f FILE OTHER", "git rm FILE",
		"git status", "git stash", "git stash -u", "git stash pop", "git checkout -- .", "git checkout COMMIT -- FILE", "git checkout --detach COMMIT",
		"git reset COMMIT", "git reset --hard COMMIT", "git revert --no-edit HEAD", "git clean -fd", "git gc --prune=now", "git repack -ad", "git pack-refs --all",
	))
}

// backdate gives each file that was written since start an earlier second of its own, and returns all files. Git
// compares whole seconds, so without pauses between the operations it would miss some changes in a plain clone too.
func (w workTree) backdate(start time.Time, last *time.Time) (files []string) {
	must(w.t, fs.WalkDir(os.DirFS(w.dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if path == ".git" {
			return fs.SkipDir
		}
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		files = append(files, path)
		info, err := entry.Info()
		if err != nil || info.ModTime().Before(start) {
			return err
		}
		*last = last.Add(-time.Second)
		return os.Chtimes(filepath.Join(w.dir, path), *last, *last)
	}))
	return files
}

//soak:also workspaces
func TestRandomOperationsHaveTheSameResultInACopyAndInAClone(t *testing.T) {
	t.Parallel()
	seed, steps := soak.Seed(t), soak.Size(90, 300)
	for run := range soak.Size[uint64](1, 11) {
		t.Run(fmt.Sprint(run), func(t *testing.T) { compareWithClone(t, rand.New(rand.NewPCG(seed, run)), steps) })
	}
}

// commitRandomFiles gives the repository the two tags of randomOperation.
func commitRandomFiles(n *gitNode, r *rand.Rand) {
	for _, tag := range []string{"v1", "v2"} {
		files := map[string]string{}
		for i := range 16 {
			files[fmt.Sprint([]string{"", "a/", "b/", "a/d/"}[i%4], "f", i/4)] = fmt.Sprintf("%07d\n", r.IntN(1e7))
		}
		n.commit = n.repo.CommitFiles("main", files, n.commit)
		n.repo.Git("tag", "-am", tag, tag, n.commit)
	}
}

// compareWithClone continues in a fork on the other node after every 30 steps.
func compareWithClone(t *testing.T, r *rand.Rand, steps int) {
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	commitRandomFiles(first, r)
	app, start := copyOf(first.repository("app")), time.Now().Add(-time.Minute)
	p := first.RunningPod("origin")
	app = workspaceOf(first.Node, app)
	mustMount(p, app)
	copied, cloned, last := first.copyIn(p), first.workTree(publicDir(t)), time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	cloned.run("git clone -q " + app.Source + " .; git checkout -q --detach")

	var history []string
	for step := range steps {
		if step > 0 && step%30 == 0 {
			mustSave(p, "app")
			app = forkFrom(first.Node, app, fmt.Sprint("step@", step))
			mustMount(p)
			first, second = second, first
			p = first.RunningPod(fmt.Sprint("fork", step))
			mustMount(p, app)
			copied, history = first.copyIn(p), append(history, "# fork")
		}
		copied.backdate(start, &last)
		operation := randomOperation(r, cloned.backdate(start, &last))
		history = append(history, operation)
		// This status leaves the index as the operation left it.
		script := "(" + operation + ") >&2 || echo failed; git --no-optional-locks status --porcelain=v2 -uall; git log -1 --format='%H %T'"
		if got, want := copied.run(script), cloned.run(script); got != want {
			t.Fatalf("after\n%s\nthe copy has\n%sand the clone\n%s", strings.Join(history, "\n"), got, want)
		}
	}
	// `git repack -ad` deletes a dropped stash although the commit graph lists it, also in the clone.
	const final = "git -c core.commitGraph=false fsck --no-dangling; git add -A; git ls-files --stage; git tag"
	copied.expect(final, cloned.run(final))
}

//soak:also workspaces
func TestRandomRewindsGiveAWorkspaceTheFilesOfThatTurn(t *testing.T) {
	t.Parallel()
	seed := soak.Seed(t)
	for run := range soak.Size[uint64](1, 6) {
		t.Run(fmt.Sprint(run), func(t *testing.T) { rewindRandomly(t, rand.New(rand.NewPCG(seed, run)), soak.Size(12, 80)) })
	}
}

// rewindRandomly ends each turn with a save, or with a rewind to any earlier state.
func rewindRandomly(t *testing.T, r *rand.Rand, turns int) {
	n := newGitNode(t, &gitserver.HTTPS{})
	commitRandomFiles(n, r)
	app, start := workspaceOf(enableCopyOnWrite(n.Node), copyOf(n.repository("app"))), time.Now().Add(-time.Minute)
	app.Size = 4 * grant.MinSize
	// A rewind adds two checkpoints, so the default would not keep all of them.
	_, err := inStore(n.Node, workspaceRef).Series().Update(t.Context(), func(head *records.Record) error {
		head.Keep.Last = records.MaxKeepLast
		return nil
	})
	must(t, err)
	p := n.RunningPod("pod")
	mustMount(p, app)
	copied, last := n.copyIn(p), time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	shadows := map[int64][]string{mustSave(p, "app").Newest().Number: describeTree(p, "app")}
	for range turns {
		for range 5 {
			operation := randomOperation(r, copied.backdate(start, &last))
			t.Log(operation)
			copied.run("(" + operation + ") >&2 || true")
		}
		present := describeTree(p, "app")
		if r.IntN(2) == 0 {
			shadows[mustSave(p, "app").Newest().Number] = present
			continue
		}
		target := slices.Sorted(maps.Keys(shadows))[r.IntN(len(shadows))]
		t.Log("# rewind to", target)
		shadows[mustRewind(p, target).Previous.Number] = present
		mustHaveTree(p, "app", shadows[target])
	}
	if restores := operations(n.Node, "restore"); restores != 1 {
		t.Errorf("%v rewinds were not in place", restores-1)
	}
	// What the saves on top of the rewinds have stored must be complete without the node's image.
	want := describeTree(p, "app")
	suspend(p)
	app.Size *= 2
	mustMount(p, app)
	mustHaveTree(p, "app", want)
}
