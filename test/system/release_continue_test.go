package system_test

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/test/await"
)

// These stories work on with the copies and the caches of an oldNode. They commit what a controller would.

func (o *oldNode) inStore(ref string) recordstest.Dir {
	return recordstest.Dir{Volume: o.n.SharedVolume, Namespace: nodeNamespace, Ref: ref}
}

func copyIsRewoundAndForked(o *oldNode) {
	p := o.runPod()
	o.installDisk(p)
	o.runAgent()
	o.awaitTargets(p, "copy", "fork", "w")
	mounts := o.mountsWithout()
	entry := mounts[slices.IndexFunc(mounts, func(m grant.Mount) bool { return m.Target == "w" })]
	parent, workdir := o.inStore(entry.Workspace), filepath.Join(p.VolumePath(), "w")
	mountFork := func(target string) (dir string) {
		fork := entry
		fork.Target, fork.Workspace, fork.Branch, fork.Depth = target, target+"@"+target, "", 0
		must(o.t, o.inStore(fork.Workspace).CreateFork(o.t.Context(), parent))
		mounts = append(mounts, fork)
		p.mustBeReady(p.awaitStatus(p.ask(mounts...)), mounts)
		return filepath.Join(p.VolumePath(), target)
	}

	old := readRawHead(o.t, filepath.Join(o.fixture.dir, "store", nodeNamespace, o.workspaceID("w")))
	rewound := o.rewind(p, parent, slices.Max(old.checkpoints()))
	shell(o.t, workdir, "grep -x saved saved; grep -x before same-size; test ! -e unsaved")
	mustHaveSameFiles(o.t, "the rewound copy", listFiles(o.t, workdir), listFiles(o.t, mountFork("before")))

	o.rewind(p, parent, rewound.Previous.Number)
	o.fixture.mustShow(o.t, workdir, "w")
	o.fixture.mustShow(o.t, mountFork("after"), "w")
	if before := filepath.Join(p.VolumePath(), "before"); o.fixture.ReleasedGrant != "" { // c6b5ad0b has no database
		readerMustSeeWrite(o.t, before+"/state")
	}
	p.delete()
}

// rewind returns once the Pod has the checkpoint.
func (o *oldNode) rewind(p *pod, workspace recordstest.Dir, checkpoint int64) records.Rewind {
	o.t.Helper()
	head, err := workspace.RequestRewind(o.t.Context(), checkpoint)
	must(o.t, err)
	p.annotate(map[string]*string{o.n.c.names.SaveRequests: grant.SaveRequests{head.Writer.ID: {Record: head.Number}}.Encode()})
	await.Until(o.t, "the rewind", func() bool {
		now, err := p.get()
		must(o.t, err)
		return grant.DecodeWorkspaceReports(now.Annotations[o.n.c.names.WorkspaceReports])[head.Writer.ID].Rewind == head.Rewind.Request
	})
	head, err = workspace.Series().Head(o.t.Context())
	if err != nil || !head.Rewind.HasSucceeded() {
		o.t.Fatalf("the rewind is %+v, %v", head.Rewind, err)
	}
	return head.Rewind
}

// releasedWorkspacesContinue deletes the evicted files, and then mounts, changes and saves the workspaces that the node has
// cached. Today's agent may ignore an old cache, but must not get wrong files from it, or save too little.
func (o *oldNode) releasedWorkspacesContinue(evicted ...string) {
	o.installDisk(nil)
	for _, path := range o.glob(evicted...) {
		must(o.t, os.Remove(path))
	}
	o.runAgent()
	p := o.mountReleased()
	changed := map[string][]string{}
	for _, target := range []string{"w", "fork"} {
		dir := filepath.Join(p.VolumePath(), target)
		o.fixture.mustShow(o.t, dir, "released/"+target)
		readerMustSeeWrite(o.t, dir+"/state")
		shell(o.t, dir, "echo today >>link-b; cmp link-a link-b")
		changed[target] = listFiles(o.t, dir)
	}
	p.delete()
	await.Until(o.t, "the final saves", func() bool { return len(o.glob("cow/copies/*")) == 0 })
	o.mustExportEveryFile(changed["w"])

	other := o.replaceNode()
	other.runAgent()
	p = other.mountReleased()
	for target, want := range changed {
		mustHaveSameFiles(o.t, target, listFiles(o.t, filepath.Join(p.VolumePath(), target)), want)
	}
	p.delete()
}

// mustExportEveryFile reads the saved workspace as an export does. Unlike a mount, that trusts what a save has marked as
// equal to the base, which it takes from the old index. The workspace has no base, so each of its files is a change.
func (o *oldNode) mustExportEveryFile(listing []string) {
	mounts := grant.Decode(o.fixture.ReleasedGrant).Mounts
	entry := mounts[slices.IndexFunc(mounts, func(m grant.Mount) bool { return m.Target == "w" })]
	saved, err := checkpoints.Open(o.t.Context(), checkpoints.Ref{Series: o.inStore(entry.Workspace).Series()})
	must(o.t, err)
	defer saved.Close()
	exported := map[string]bool{`"odd/text"`: true} // it is left out, because the workspace's owner may not read it
	must(o.t, view.ExportedChanges(o.t.Context(), saved.Content, func(c view.Change) error {
		exported[strconv.Quote(strings.TrimSuffix(c.Path, "/"))] = true
		return nil
	}))
	for _, line := range listing {
		if name, _ := strconv.QuotedPrefix(line); !exported[name] {
			o.t.Errorf("an export lacks %s", line)
		}
	}
}

func (o *oldNode) mountReleased() *pod {
	p := o.n.run(strings.ToLower(rand.Text()))
	mounts := grant.Decode(o.fixture.ReleasedGrant).Mounts
	p.mustBeReady(p.awaitStatus(p.ask(mounts...)), mounts)
	return p
}

// readerMustSeeWrite maps a file as the reader of a database does. That shows old bytes if the file is in a lower layer.
func readerMustSeeWrite(t *testing.T, database string) {
	reader, err := os.Open(database)
	must(t, err)
	defer reader.Close()
	page, err := unix.Mmap(int(reader.Fd()), 0, 4096, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer func() { must(t, unix.Munmap(page)) }()
	const offset = 100
	writer, err := os.OpenFile(database, os.O_WRONLY, 0)
	must(t, err)
	defer writer.Close()
	_, err = writer.WriteAt([]byte{1}, offset)
	must(t, err)
	if page[offset] != 1 {
		t.Errorf("a reader of %s misses a write", database)
	}
}
