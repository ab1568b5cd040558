package agent_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// page returns a file of one page with this start.
func page(start string) string { return start + strings.Repeat("\x00", 4096-len(start)) }

// createFiles creates files, and then each link's name for the file that it maps to.
func createFiles(p *agenttest.Pod, files, links map[string]string) {
	p.N.T.Helper()
	for name, content := range files {
		path := pathIn(p, "w/"+name)
		must(p.N.T, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644)))
	}
	for name, file := range links {
		path := pathIn(p, "w/"+name)
		must(p.N.T, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Link(pathIn(p, "w/"+file), path)))
	}
}

// mustSeeWrite maps one name as the reader of a database does, and then writes to another name, or to the same.
func mustSeeWrite(p *agenttest.Pod, mapped, written string) {
	t := p.N.T
	t.Helper()
	reader, err := os.Open(pathIn(p, mapped))
	must(t, err)
	defer reader.Close()
	mapping, err := unix.Mmap(int(reader.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer func() { must(t, unix.Munmap(mapping)) }()
	writer, err := os.OpenFile(pathIn(p, written), os.O_WRONLY, 0)
	must(t, err)
	defer writer.Close()
	next := mapping[0] + 1
	_, err = writer.Write([]byte{next})
	must(t, err)
	if mapping[0] != next {
		t.Errorf("a mapping of %s does not see a write to %s", mapped, written)
	}
}

// mustHaveCopiedUp compares the sorted names of the files in the upper directory of a Pod's only copy.
func mustHaveCopiedUp(p *agenttest.Pod, want ...string) {
	p.N.T.Helper()
	uppers, _ := filepath.Glob(filepath.Join(p.N.Overlay.Root, "copies", p.UID+".*", "disk/upper"))
	var got []string
	must(p.N.T, filepath.WalkDir(uppers[0], func(path string, d os.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			got = append(got, strings.TrimPrefix(path, uppers[0]+"/"))
		}
		return err
	}))
	if !slices.Equal(got, want) {
		p.N.T.Errorf("the upper directory has %q, want %q", got, want)
	}
}

// exportedSinceParent saves a fork, and returns the changes of which `node-mounts export` makes its tar.
func exportedSinceParent(p *agenttest.Pod) (lines []string) {
	p.N.T.Helper()
	mustSave(p, "w")
	own := layer.Content{Changes: openStored(p.N, mountedCopy(p, "w").Workspace).Content.Changes}
	must(p.N.T, view.ExportedChanges(p.N.T.Context(), own, func(c view.Change) error {
		lines = append(lines, string(c.Type)+" "+c.Path)
		return nil
	}))
	return lines
}

func TestDatabasesAndHardLinksSeeWritesInAForkAndAboveASnapshot(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	mustMount(origin, parent)
	databases := map[string]string{
		"app.db": "1", "deep/\xff/App.SQLite3": "2", "env/data.mdb": "3", "History": page("SQLite format 3\x00"),
		"lmdb": page("0123456789abcdef\xde\xc0\xef\xbe"), "bbolt": page("0123456789abcdef\xed\xda\x0c\xed"),
	}
	createFiles(origin, databases, nil)
	createFiles(origin, map[string]string{"a": "linked"}, map[string]string{"b": "a", "deep/c": "a", "backup": "app.db"})
	want := describeFiles(t, pathIn(origin, "w/"), userID, groupID)
	mustSnapshot(origin, "w", "a@1")

	for name, m := range map[string]grant.Mount{
		"fork": forkFrom(n, parent, "fork@f1"), "copy": fromSnapshot(scratch("w"), "a@1"), "workspace": newWorkspace(n, fromSnapshot(scratch("w"), "a@1")),
	} {
		p := n.RunningPod(name)
		mustMount(p, m)
		wantSameFiles(t, want, describeFiles(t, pathIn(p, "w/"), userID, groupID))
		for name := range databases {
			mustSeeWrite(p, "w/"+name, "w/"+name)
		}
		mustSeeWrite(p, "w/backup", "w/app.db")
		mustSeeWrite(p, "w/deep/c", "w/b")
		mustSeeWrite(p, "w/a", "w/deep/c")
	}
	wantSameFiles(t, want, describeFiles(t, pathIn(origin, "w/"), userID, groupID))

	mapped := n.RunningPodInUserNamespace("mapped", lowRange)
	mustMount(mapped, forkFrom(n, parent, "fork@f2"))
	mustHaveCopiedUp(mapped, "History", "a", "app.db", "b", "backup", "bbolt", "deep/c", "deep/\xff/App.SQLite3", "env/data.mdb", "lmdb")
}

func TestFilesThatWereCopiedUpAreNoChangesOfAFork(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	mustMount(origin, parent)
	createFiles(origin, map[string]string{"app.db": "1", "a": "same", "x": "same"}, map[string]string{"dir/b": "a", "y": "x"})
	mustSave(origin, "w")
	p, fork := n.RunningPod("fork"), forkFrom(n, parent, "fork@f1")
	mustMount(p, fork)
	expectExport := func(want ...string) {
		t.Helper()
		if got := exportedSinceParent(p); !slices.Equal(got, want) {
			t.Errorf("the export has %q, want %q", got, want)
		}
	}
	expectExport()
	if got, want := changes(p, "w"), changes(origin, "w"); !slices.Equal(got, want) {
		t.Errorf("the fork has the changes %q, and its parent %q", got, want)
	}
	first := mustSave(p, "w").Newest()
	for _, next := range []*agenttest.Pod{p, copyNodeBeside(t, n).RunningPod("next")} {
		mustResumeElsewhere(p, next, fork)
		if newest := mustSave(next, "w").Newest(); newest.Number != first.Number {
			t.Errorf("a resume has added the checkpoint %+v", newest)
		}
		p = next
	}
	createFiles(p, map[string]string{"new": "1"}, nil)
	expectExport("A new")
	mustSeeWrite(p, "w/dir/b", "w/a")
	expectExport("M a", "M dir/b", "A new")
	must(t, errors.Join(os.Remove(pathIn(p, "w/dir/b")), os.Link(pathIn(p, "w/x"), pathIn(p, "w/z")), os.Remove(pathIn(p, "w/y"))))
	createFiles(p, nil, map[string]string{"y": "a"})
	expectExport("M a", "D dir/b", "A new", "M y", "A z")

	want := describeTree(p, "w")
	mustPromote(origin, fork)
	mustHaveTree(origin, "w", want)
}

// The first mount has no room for the files, like that of a release that copied nothing up.
func TestACopyUpKeepsWhatAForkHasDeletedRenamedOrReplaced(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	parent.Size = 96 * mebibyte
	mustMount(origin, parent)
	large := strings.Repeat("x", grant.MinSize/4+1)
	createFiles(origin, map[string]string{"deleted.db": large + large + large, "old/moved.db": large + large + large, "a": large, "b": large, "m": large},
		map[string]string{"e": "a", "c": "b", "old/m": "m"})
	mustSave(origin, "w")
	p, fork := n.RunningPod("fork"), forkFrom(n, parent, "fork@f1")
	fork.Size = grant.MinSize
	mustMount(p, fork)
	mustHaveCopiedUp(p)
	root := pathIn(p, "w/")
	must(t, errors.Join(os.Remove(root+"deleted.db"), os.Rename(root+"old", root+"new"), os.Remove(root+"c")))
	write(p, "w/c", "replaced")
	want, beforeCopyUp := describeTree(p, "w"), mustSave(p, "w").Newest()
	suspend(p)

	fork.Size = parent.Size
	mustMount(p, fork)
	mustHaveTree(p, "w", want)
	mustRead(p, "w/c", "replaced")
	mustSeeWrite(p, "w/e", "w/a")

	head, err := inStore(n, fork.Workspace).RequestRewind(t.Context(), beforeCopyUp.Number)
	must(t, err)
	p.NameRecord(head.Writer.ID, head.Number)
	awaitReport(p, func(r grant.WorkspaceReport) bool { return r.Rewind == head.Rewind.Request })
	mustHaveTree(p, "w", want)
	mustSeeWrite(p, "w/a", "w/e")
}

func TestACopyUpLeavesOutPackagesAndNamesTheDatabasesThatDoNotFit(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	parent.Size = 64 * mebibyte
	mustMount(origin, parent)
	large := strings.Repeat("x", 5*mebibyte)
	createFiles(origin, map[string]string{
		"1.db": large, "2.db": large + large, "a": large, "deep/small.db": "1", "plain": page("text"), "holes.db": "", "s.mdb": "1",
		"node_modules/a.db": "1", "lib/site-packages/a.py": "1", "target/CACHEDIR.TAG": "", "target/a": "1",
	}, map[string]string{"b": "a", "cache/a.py": "lib/site-packages/a.py", "target/b": "target/a"})
	holes, err := os.OpenFile(pathIn(origin, "w/holes.db"), os.O_WRONLY, 0)
	must(t, err)
	for i := range int64(9) { // a copy-up would fill the holes in between
		_, err := holes.WriteAt([]byte("x"), i*mebibyte)
		must(t, err)
	}
	must(t, errors.Join(holes.Close(), os.Truncate(pathIn(origin, "w/s.mdb"), 1<<40)))
	mustSave(origin, "w")
	p, fork := n.RunningPod("fork"), forkFrom(n, parent, "fork@f1")
	fork.Size = grant.MinSize
	mustMount(p, fork)
	want := []string{"1.db", "deep/small.db", "s.mdb"}
	mustHaveCopiedUp(p, want...)
	mustWarn(p, `: "2.db", "holes.db"; `)

	// A later mount does not search the layer again, unless a crash has torn its list.
	must(t, os.WriteFile(unpackedPins(n)[0]+"/tree/unseen.db", nil, 0o644))
	mustResumeElsewhere(p, p, fork)
	mustHaveCopiedUp(p, want...)
	must(t, os.Truncate(unpackedPins(n)[0]+"/notes/copy-up", 60))
	mustResumeElsewhere(p, p, fork)
	mustHaveCopiedUp(p, append(want, "unseen.db")...)

	fork.Size = parent.Size
	mustResumeElsewhere(p, p, fork)
	mustHaveCopiedUp(p, "1.db", "2.db", "a", "b", "deep/small.db", "holes.db", "s.mdb", "unseen.db")
	mustWarn(p, "")
}

func TestACopyOfARepositoryGetsItsDatabasesAndNamesWhatLacksContent(t *testing.T) {
	t.Parallel()
	lfs := &gitserver.LFS{}
	n := newGitNode(t, &gitserver.HTTPS{LFS: lfs})
	enableCopyOnWrite(n.Node)
	file := func(name, content string) gitserver.Entry {
		return gitserver.Entry{Mode: "100644", Name: name, ID: n.repo.Blob(content)}
	}
	n.commit = n.repo.Commit("main", n.repo.RawTree(
		file(".gitattributes", "*.bin filter=lfs"), file(".gitmodules", ""), file("app.db", "1"),
		gitserver.Entry{Mode: "160000", Name: "lib", ID: n.commit}, file("model.bin", lfs.Pointer("weights", "weights")),
	))
	p, m := n.RunningPod("first"), workspaceOf(n.Node, copyOf(n.repository("w")))
	mustMount(p, m, n.repository("read-only"))
	mustRead(p, "read-only/model.bin", "weights")
	if status := gitAs(p, userID, "read-only", "-c", "safe.directory=*", "--no-optional-locks", "status", "--short"); status != "" {
		t.Errorf("git status prints %q", status)
	}
	mustWarn(p, "`git lfs pull`: \"model.bin\"; these submodules are empty: \"lib\"")
	mustSeeWrite(p, "w/app.db", "w/app.db")

	write(p, "w/model.bin", "weights")
	mustSave(p, "w")
	other := n.neighbor()
	next := enableCopyOnWrite(other.Node).RunningPod("next")
	suspend(p)
	mustMount(next, m)
	mustWarn(next, delivery.WarningPrefix+"these submodules")
}

// mustWarn checks that the note on the mount "w" is a warning with this text, or no warning if that is "".
func mustWarn(p *agenttest.Pod, text string) {
	p.N.T.Helper()
	note := p.AwaitStatus(func(*grant.Status) bool { return true }).Messages["w"]
	if strings.HasPrefix(note, delivery.WarningPrefix) == (text == "") || !strings.Contains(note, text) {
		p.N.T.Errorf("the note is %q, want %q", note, text)
	}
}

func TestACopyUpWithoutInodesSeparatesNoLinks(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	parent.Size = 64 * mebibyte
	mustMount(origin, parent)
	part := strings.Repeat("x", grant.MinSize/4*2/3)
	createFiles(origin, map[string]string{"1.db": part, "x/y/z/a": part}, map[string]string{"d/e/f/b": "x/y/z/a"})
	mustSave(origin, "w")
	p, fork := n.RunningPod("fork"), forkFrom(n, parent, "fork@f1")
	fork.Size = grant.MinSize
	mustMount(p, fork)
	must(t, errors.Join(os.Remove(pathIn(p, "w/1.db")), os.Mkdir(pathIn(p, "w/many"), 0o755)))
	untilFull(t, pathIn(p, "w/many"), 0, writeBytes(0))
	for i := range 5 {
		must(t, os.Remove(pathIn(p, fmt.Sprint("w/many/0-", i))))
	}
	mustResumeElsewhere(p, p, fork)
}
