package system_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// TestThisReleaseWritesItsFixtures keeps them if tools/add-fixtures has named a directory.
//
//soak:only workspaces
func TestThisReleaseWritesItsFixtures(t *testing.T) {
	output := os.Getenv("FIXTURES_TEST_OUTPUT")
	if output == "" {
		output = t.TempDir()
	}
	c, api := newWorkspaceCluster(t)
	createReleasePolicy(t, api)
	newWriter := func(t *testing.T, namespace string) *fixtureWriter {
		r := newReleaseWorld(t, c, api, namespace, c.namespace(t, namespace, agentRules()))
		return &fixtureWriter{releaseWorld: r, dir: t.TempDir(), facts: fixtureFacts{Listings: map[string][]string{}}}
	}
	t.Run("store", func(t *testing.T) { newWriter(t, storeNamespace).writeStore(output + "/store.tar.zst") })
	t.Run("node", func(t *testing.T) { newWriter(t, nodeNamespace).writeNode(output + "/node.tar.zst") })
}

// fixtureWriter works as a user would, and notes what the mounts show.
type fixtureWriter struct {
	*releaseWorld
	dir   string // becomes the archive
	facts fixtureFacts
}

// mount turns periodic saves off, because each checkpoint needs a listing.
func (f *fixtureWriter) mount(workspace string, template v1alpha1.WorkspaceTemplate) *workspaceWorld {
	template.SaveIntervalSeconds = 3600
	return f.releaseWorld.mount(workspace, template)
}

// editBase leaves a whiteout, an opaque directory, a redirect, a commit and an uncommitted change.
const editBase = `mv docs/old moved; rm -r replaced lib/b; mkdir replaced; echo new >replaced/b
	git='git -c user.name=Ada -c user.email=ada@example.org'
	SUDO_UID=$(stat -c %u .) $git commit -qam unpushed; echo uncommitted >>README`

// writeDatabase leaves what a fork and a copy of a snapshot copy up: a file with SQLite's header, and hard links.
const writeDatabase = `printf 'SQLite format 3\0' >state; truncate -s 8192 state; echo linked >link-a; ln link-a link-b`

func (f *fixtureWriter) writeAwkwardFiles(dir string) {
	shell(f.t, dir, `mkdir -p odd/empty odd/many; cd odd; echo linked >first; ln first second; ln first ../z; chown 1234:5678 first
		ln -s ../README inside; ln -s /usr/bin/python3 python; mkfifo fifo; touch -d @1 nothing; printf '\365NMD' >magic
		echo >"$(printf 'a\nb\377')"; echo >'-é "x" '; truncate -s 100000 hole; chmod 1777 empty; yes line | head -c 200000 >text; chmod 750 text
		for i in 1 20 90; do echo data | dd of=sparse bs=8192 seek=$i conv=notrunc; done; cd many; touch -d @2 $(seq -f %0250g 70)`)
	must(f.t, unix.Setxattr(dir+"/odd/first", "user.note", []byte("short"), 0))
	must(f.t, unix.Setxattr(dir+"/odd/text", "user.note", []byte(strings.Repeat("long", 500)), 0))
	must(f.t, unix.Setxattr(dir+"/odd/empty", "user.binary", []byte{0, 255}, 0))
}

func (f *fixtureWriter) mountRepository() *workspaceWorld {
	repo := gitserver.NewRepository(f.t, f.repositories, "app.git")
	commit := repo.CommitFiles("main", map[string]string{
		"README": "readme\n", "run*": "#!/bin/sh\n", "docs/old/a": "a\n", "lib/a": "a\n", "lib/b": "b\n", "replaced/a": "a\n",
	})
	return f.mount("app", v1alpha1.WorkspaceTemplate{
		Git: &v1alpha1.GitSource{URL: f.git.URL(repo.Name), Commit: commit, Branch: "main"}, Revision: "main", Size: quantity("16Mi"),
		History: v1alpha1.History{Budget: quantity("48Mi"), KeepLast: 50, KeepHourly: ptr.To[int32](3), KeepDaily: ptr.To[int32](2)},
	})
}

// keep saves the workspace, notes its files as those of the newest checkpoint, and returns the number of that.
func (f *fixtureWriter) keep(w *workspaceWorld) int64 {
	number := w.checkpoint()
	f.facts.Listings[fmt.Sprint(w.workspace.Name, "/", number)] = listFiles(f.t, w.workdir())
	return number
}

func (f *fixtureWriter) pin(w *workspaceWorld, number int64) {
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"pins": [{"checkpoint": %d}]}}`, number))
	w.awaitStatus("the pin", func(s v1alpha1.WorkspaceStatus) bool {
		return len(s.Pins) == 1 && s.Pins[0].Reason == v1alpha1.ReasonPinned
	})
}

func (f *fixtureWriter) takeSnapshot(of *workspaceWorld) *v1alpha1.MountSnapshot {
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: f.meta("deps")}
	snapshot.Spec.Access = of.binding.Spec.Access
	snapshot.Spec.Workspace = &v1alpha1.WorkspaceRef{Name: of.workspace.Name}
	must(f.t, f.api.Create(f.t.Context(), snapshot))
	f.awaitReady(snapshot, &snapshot.Status.Conditions, v1alpha1.ReasonStored, "")
	return snapshot
}

func forkOf(w *workspaceWorld, checkpoint int64) v1alpha1.WorkspaceTemplate {
	return v1alpha1.WorkspaceTemplate{Fork: &v1alpha1.ForkSource{Workspace: w.workspace.Name, Checkpoint: checkpoint}}
}

func (f *fixtureWriter) writeStore(archive string) {
	f.runAll()
	app := f.mountRepository()
	shell(f.t, app.workdir(), editBase)
	app.patch(app.workspace, `{"spec": {"saveNote": "turn 1: \"<é>\""}}`)
	first := f.keep(app)
	app.patch(app.workspace, `{"spec": {"saveNote": null}}`)
	f.pin(app, first)

	f.killAll()
	f.generation = releaseGeneration
	f.runAll()
	app.awaitStatus("the new generation", func(s v1alpha1.WorkspaceStatus) bool { return s.Store.Generation == releaseGeneration })
	f.keep(app)

	f.writeAwkwardFiles(app.workdir())
	shell(f.t, app.workdir(), writeDatabase)
	awkward := f.keep(app)
	snapshot := f.takeSnapshot(app)
	f.facts.Listings[snapshot.Name] = listFiles(f.t, app.workdir())
	f.writeForks(app, awkward)
	app.rewind(v1alpha1.RewindRequest{Checkpoint: first})
	f.keep(app)
	f.writeAutomatic(app)
	app.write("w/after")
	f.keep(app)
	app.end()
	f.writeThinned(snapshot)
	retained := f.writeRetained()
	purged := f.mount("purged", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	purged.end()
	f.purge(purged)
	f.writeTakeover()
	f.writeSetAside()

	var workspaces v1alpha1.WorkspaceList
	must(f.t, f.api.List(f.t.Context(), &workspaces, client.InNamespace(f.n.namespace)))
	var system corev1.Namespace
	must(f.t, f.api.Get(f.t.Context(), client.ObjectKey{Name: "kube-system"}, &system))
	f.facts.Cluster, f.facts.Snapshots = string(system.UID), []v1alpha1.MountSnapshot{*snapshot}
	f.facts.Workspaces = append(workspaces.Items, retained)
	f.killAll()
	f.pack(archive)
}

// writeAutomatic waits for one periodic save.
func (f *fixtureWriter) writeAutomatic(w *workspaceWorld) {
	w.write("w/automatic")
	w.patch(w.workspace, `{"spec": {"saveIntervalSeconds": 5}}`)
	var newest map[string]any
	await.Until(f.t, "a periodic save", func() bool {
		checkpoints := readRawHead(f.t, f.storeDir(w.workspace.Status.StoreID))["checkpoints"].([]any)
		newest = checkpoints[len(checkpoints)-1].(map[string]any)
		return newest["automatic"] == true
	})
	f.facts.Listings[fmt.Sprint(w.workspace.Name, "/", newest["number"])] = listFiles(f.t, w.workdir())
	w.patch(w.workspace, `{"spec": {"saveIntervalSeconds": 3600}}`)
}

// writeForks writes a fork, a fork of that, and the promotion of the first.
func (f *fixtureWriter) writeForks(parent *workspaceWorld, checkpoint int64) {
	fork := f.mount("attempt", forkOf(parent, checkpoint))
	shell(f.t, fork.workdir(), "mv moved lib/again; rm -r lib/a odd/many; echo attempt >attempt")
	promoted := f.keep(fork)
	second := f.mount("second", forkOf(fork, promoted))
	f.keep(second)
	shell(f.t, second.workdir(), "rm attempt; echo second >>README")
	f.keep(second)
	parent.rewind(v1alpha1.RewindRequest{Fork: fork.workspace.Name, Checkpoint: promoted})
	f.keep(parent)
	second.end()
	fork.end()
}

// writeThinned writes a workspace on a snapshot, whose first checkpoint is left only because of its pin.
func (f *fixtureWriter) writeThinned(base *v1alpha1.MountSnapshot) {
	w := f.mount("thinned", v1alpha1.WorkspaceTemplate{
		Snapshot: &v1alpha1.SnapshotSource{Name: base.Name}, Size: quantity("16Mi"),
		History: v1alpha1.History{KeepLast: 2, KeepHourly: ptr.To[int32](0), KeepDaily: ptr.To[int32](0)},
	})
	shell(f.t, w.workdir(), "rm -r odd/many; mv odd strange")
	f.pin(w, f.keep(w))
	for _, name := range []string{"one", "two", "three"} {
		w.write("w/" + name)
		f.keep(w)
	}
	w.end()
}

// writeRetained writes a workspace without a base, and deletes it. It returns the object with a deletionTimestamp.
func (f *fixtureWriter) writeRetained() v1alpha1.Workspace {
	w := f.mount("deleted", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	w.write("w/dir/file")
	f.keep(w)
	w.end()
	must(f.t, f.api.Delete(f.t.Context(), w.binding))
	must(f.t, f.api.Delete(f.t.Context(), w.workspace))
	await.Until(f.t, "the retention", func() bool { return readRawHead(f.t, f.storeDir(w.workspace.Status.StoreID))["deleted_at"] != nil })
	w.workspace.DeletionTimestamp = &w.workspace.CreationTimestamp
	return *w.workspace
}

// writeSetAside restores the backup of a workspace after its name was used again, and chooses the newer directory.
func (f *fixtureWriter) writeSetAside() {
	template := v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")}
	older := f.mount("twice", template)
	older.write("w/older")
	older.save()
	f.facts.SetAside, f.facts.Listings["twice/set aside"] = older.workspace.Status.StoreID, listFiles(f.t, older.workdir())
	older.end()
	dir, backup := f.storeDir(f.facts.SetAside), f.t.TempDir()
	shell(f.t, dir, `cp -a . "$1"`, backup)
	f.purge(older)

	newer := f.mount("twice", template)
	newer.write("w/newer")
	f.keep(newer)
	newer.end()
	f.killAll()
	shell(f.t, backup, `rm -rf "$1"; cp -a . "$1"`, dir)
	f.runAll()
	newer.awaitStatus("the duplicate", func(s v1alpha1.WorkspaceStatus) bool {
		return meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionDuplicateData)
	})
	f.choose(newer.workspace.Status.StoreID)
	await.Until(f.t, "the choice", func() bool { return readRawHead(f.t, dir)["set_aside"] == true })
}

// purge leaves a tombstone of a workspace whose Pod has ended.
func (f *fixtureWriter) purge(w *workspaceWorld) {
	id := w.workspace.Status.StoreID
	must(f.t, f.api.Delete(f.t.Context(), w.binding))
	w.patch(w.workspace, fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, v1alpha1.PurgeAnnotation, w.workspace.UID))
	must(f.t, f.api.Delete(f.t.Context(), w.workspace))
	await.Until(f.t, "the purge", func() bool { return readRawHead(f.t, f.storeDir(id))["purged"] == true })
	await.Until(f.t, "the deletion", func() bool {
		return f.api.Get(f.t.Context(), client.ObjectKeyFromObject(w.workspace), w.workspace) != nil
	})
}

// writeTakeover lets the node return without its disk, and then with it, so that it stores unsaved work as recovered changes.
func (f *fixtureWriter) writeTakeover() {
	w := f.mount("lost", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	shell(f.t, w.workdir(), "echo kept >kept; echo removed >removed")
	f.keep(w)
	f.n.agent.Kill()
	f.writeAwkwardFiles(w.workdir())
	shell(f.t, w.workdir(), "rm removed; sync -f .")
	f.facts.Listings["lost/recovered"] = listFiles(f.t, w.workdir())
	must(f.t, w.ctr.Stop())
	f.n.powerFails()
	disk := f.t.TempDir()
	shell(f.t, f.n.Root, `cp -a --one-file-system cow/copies "$1"`, disk)
	w.eraseDisk()

	f.n.boot = "the boot without the disk"
	f.runAgent()
	must(f.t, w.SetUpVolume(false))
	w.startContainer()
	lost := w.workspace.Status.Writer
	w.awaitStatus("the takeover", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer != "" && s.Writer != lost })
	await.Until(f.t, "the mount", func() bool { return unix.Access(w.workdir()+"/kept", unix.F_OK) == nil })
	w.write("w/successor")
	f.keep(w)
	w.end()
	awaitNoCopy := func() {
		await.Until(f.t, "the copy to go", func() bool {
			left, err := os.ReadDir(filepath.Join(f.n.Root, "cow/copies"))
			return err == nil && len(left) == 0
		})
	}
	awaitNoCopy()

	f.n.agent.Kill()
	shell(f.t, f.n.Root, `cp -a "$1"/copies cow`, disk)
	f.runAgent()
	awaitNoCopy()
	w.patch(w.workspace, `{"spec": {"saveIntervalSeconds": 100}}`) // so that the controller reads the store now
	w.awaitStatus("the recovered changes", func(s v1alpha1.WorkspaceStatus) bool { return len(s.Recovered) == 1 })
}

// writeCaches ends a Pod with a workspace and a fork, whose images and packs the node keeps.
func (f *fixtureWriter) writeCaches() {
	w := f.mount("released", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	f.writeAwkwardFiles(w.workdir())
	shell(f.t, w.workdir(), writeDatabase)
	w.bindFork("released-fork", w.checkpoint())
	for _, target := range []string{"w", "fork"} {
		dir := filepath.Join(w.VolumePath(), target)
		shell(f.t, dir, `rm -r odd/many; echo "$1" >>link-a`, target)
		f.facts.Listings["released/"+target] = listFiles(f.t, dir)
	}
	f.facts.ReleasedGrant = w.grantAnnotation()
	w.end()
	await.Until(f.t, "the kept images", func() bool { return len(f.glob("cow/saved/*/kept.json")) == 2 && len(f.glob("cow/copies/*")) == 0 })
}

// bindFork mounts a new fork of the Pod's workspace at "fork".
func (w *workspaceWorld) bindFork(name string, checkpoint int64) {
	w.bind(v1alpha1.Mount{Target: "fork", Workspace: &v1alpha1.WorkspaceSource{Name: name, Template: ptr.To(forkOf(w, checkpoint))}})
}

func (w *workspaceWorld) grantAnnotation() string {
	now, err := w.get()
	must(w.t, err)
	return now.Annotations[w.n.c.names.Mounts]
}

// writeNode kills an agent whose Pod has unsaved work in a workspace and in a fork, and changes in a copy of a snapshot.
func (f *fixtureWriter) writeNode(archive string) {
	f.generation, f.n.boot = releaseGeneration, "the fixture's boot"
	f.runAll()
	f.writeCaches()
	w := f.mountRepository()
	shell(f.t, w.workdir(), editBase+"; echo saved >saved; echo before >same-size; "+writeDatabase)
	saved := w.checkpoint()
	f.pin(w, saved)
	w.bindFork("attempt", saved)
	w.bind(v1alpha1.Mount{
		Target: "copy", Snapshot: &v1alpha1.SnapshotSource{Name: f.takeSnapshot(w).Name}, CopyOnWrite: &v1alpha1.CopyOnWrite{Size: quantity("16Mi")},
	})
	f.writeAwkwardFiles(w.workdir())
	for _, target := range []string{"w", "fork", "copy"} {
		dir := filepath.Join(w.VolumePath(), target)
		shell(f.t, dir, `rm saved; mv lib library; echo "$1" >unsaved; echo behind >same-size; sync -f .`, target)
		f.facts.Listings[target] = listFiles(f.t, dir)
	}
	f.killAll()
	for _, pattern := range []string{"cow/saved/packs/*/*", "cow/pinned/ready/*/notes/copy-up", "cow/copies/*/disk/upper/state"} {
		if len(f.glob(pattern)) == 0 {
			f.t.Fatalf("the node has no %s", pattern)
		}
	}

	f.facts.NodeDir, f.facts.BootID = f.n.Dir, f.n.boot
	f.facts.PodName, f.facts.PodUID, f.facts.Grant = w.name, w.UID, w.grantAnnotation()
	f.facts.Bases = map[string]string{}
	mounts, err := f.n.Mounts()
	must(f.t, err)
	for _, m := range mounts {
		if filepath.Base(m.Point) == "base" {
			f.facts.Bases[filepath.Base(filepath.Dir(m.Point))] = filepath.Join(f.n.Dir, m.Root)
		}
	}
	// A bind mount that is not recursive shows the node's disk without the mounts on it.
	disk := filepath.Join(f.dir, "root")
	must(f.t, os.Mkdir(disk, 0o755))
	must(f.t, unix.Mount(f.n.Root, disk, "", unix.MS_BIND, ""))
	func() {
		defer func() { must(f.t, unix.Unmount(disk, 0)) }()
		f.pack(archive)
	}()
	f.runAgent()
	w.delete()
}

func (f *fixtureWriter) pack(archive string) {
	facts, err := json.MarshalIndent(f.facts, "", " ")
	must(f.t, err)
	must(f.t, os.WriteFile(f.dir+"/facts.json", facts, 0o644))
	shell(f.t, f.dir, `cp -a "$1" store; `+tarCommand+` --sparse --hole-detection=raw --sort=name --pax-option=delete=atime,delete=ctime -cf .tar *`, f.store)
	plain, err := os.ReadFile(f.dir + "/.tar")
	must(f.t, err)
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedBestCompression))
	must(f.t, err)
	must(f.t, os.WriteFile(archive, encoder.EncodeAll(plain, nil), 0o644))
}
