package system_test

import (
	"crypto/rand"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/test/await"
)

// oldNode gets the disk of a node whose agent was killed. No controller runs. The Pod had unsaved work in the workspaces
// at the targets "w" and "fork", and changes in a copy that is no workspace at "copy".
type oldNode struct {
	*releaseWorld
	fixture fixture
}

func nodeStories(facts fixtureFacts) map[string]func(*oldNode) {
	stories := map[string]func(*oldNode){
		"a restarted agent saves what an ended Pod has left": func(o *oldNode) {
			o.installDisk(nil)
			o.mountCopies()
			o.mustReadJournalWhole()
			o.mustFinishSaves()
		},
		"a rebooted node saves what an ended Pod has left": func(o *oldNode) {
			o.installDisk(nil)
			o.mustFinishSaves()
		},
		"a restarted agent gives the Pod its changes": func(o *oldNode) {
			p := o.runPod()
			o.installDisk(p)
			o.mountCopies()
			o.podContinues(p)
		},
		"a rebooted node gives the Pod its changes": func(o *oldNode) {
			p := o.runPod()
			o.installDisk(p)
			o.podContinues(p)
		},
		"a copy is rewound and forked":           copyIsRewoundAndForked,
		"a newer journal costs no copy":          newerJournalCostsNoCopy,
		"a newer copy is refused and kept":       newerCopyIsKept,
		"a newer copy keeps its mounts":          newerCopyKeepsItsMounts,
		"a damaged record costs no unsaved work": damagedRecordCostsNoUnsavedWork,
		"a copy outlasts a newer store's head":   copyOutlastsNewerHead,
	}
	if facts.ReleasedGrant != "" {
		stories["a Pod continues with kept images"] = func(o *oldNode) { o.releasedWorkspacesContinue() }
		stories["a Pod continues with cached packs"] = func(o *oldNode) { o.releasedWorkspacesContinue("cow/saved/*/kept.json") }
	}
	return stories
}

// installDisk leaves the node as after a reboot. The API server chooses a Pod's UID, and the node is in a temporary
// directory, so it replaces those in the fixture. Without p, the fixture's Pod has ended.
func (o *oldNode) installDisk(p *pod) {
	f := &o.fixture
	o.generation = releaseGeneration
	shell(o.t, f.dir, `cp -a store/. "$1"; `+tarCommand+` -xf .tar -C "$2" --strip-components=1 root`, o.store, o.n.Root)
	// Even an ended Pod gets a new UID, because the tests that run in parallel share the cgroups and the API server.
	uid, name := strings.ToLower(rand.Text()), f.PodName
	if p != nil {
		uid, name = p.UID, p.name
	}
	o.replaceInRecords(f.NodeDir, o.n.Dir, f.PodUID, uid, f.PodName, name)
	replacer := strings.NewReplacer(f.NodeDir, o.n.Dir, f.PodUID, uid)
	for _, path := range o.glob("journal/"+f.PodUID+"*", "pods/"+f.PodUID, "cow/copies/*") {
		must(o.t, os.Rename(path, replacer.Replace(path)))
	}
	bases := map[string]string{}
	for copyName, dir := range f.Bases {
		bases[replacer.Replace(copyName)] = replacer.Replace(dir)
	}
	f.Bases = bases
}

func (o *oldNode) replaceInRecords(oldAndNew ...string) {
	for _, path := range o.glob("journal/*.json", "cow/copies/*/copy.json", "cow/saved/*/kept.json") {
		text, err := os.ReadFile(path)
		must(o.t, err)
		must(o.t, os.WriteFile(path, []byte(strings.NewReplacer(oldAndNew...).Replace(string(text))), 0o600))
	}
}

func readJSON(t *testing.T, path string) (fields map[string]any) {
	text, err := os.ReadFile(path)
	must(t, err)
	must(t, json.Unmarshal(text, &fields))
	return fields
}

// mountCopies makes it the fixture's boot, with the mounts that a released agent leaves in the directory of a copy.
func (o *oldNode) mountCopies() {
	o.n.boot = o.fixture.BootID
	for _, dir := range o.glob("cow/copies/*") {
		device, err := loop.Attach(dir + "/disk.img")
		must(o.t, err)
		must(o.t, unix.Mount(device.Name(), dir+"/disk", "ext4", 0, "noinit_itable"))
		must(o.t, device.Close())
		must(o.t, unix.Mount(o.fixture.Bases[filepath.Base(dir)], dir+"/base", "", unix.MS_BIND, ""))
		var lower []string
		for _, field := range []string{"pinned_dir", "snapshot_dir"} {
			if layer, exists := readJSON(o.t, dir+"/copy.json")[field].(string); exists {
				lower = append(lower, layer)
			}
		}
		options := "redirect_dir=on,xino=on,index=off,metacopy=off,upperdir=" + dir + "/disk/upper,workdir=" + dir + "/disk/work"
		must(o.t, unix.Mount("cow", dir+"/merged", "overlay", 0, options+",lowerdir="+strings.Join(append(lower, dir+"/base"), ":")))
	}
}

// mustReadJournalWhole uses the journal's own package, because an agent hides a lost field: it mounts everything again.
func (o *oldNode) mustReadJournalWhole() {
	store, err := journal.Open(filepath.Join(o.n.Root, "journal"))
	must(o.t, err)
	defer store.Close()
	pods, err := store.Read()
	if err != nil || len(pods) != 1 {
		o.t.Fatalf("the journal has %+v, %v", pods, err)
	}
	text, err := json.Marshal(pods[0])
	must(o.t, err)
	var read map[string]any
	must(o.t, json.Unmarshal(text, &read))
	mustKeepFields(o.t, "the journal", readJSON(o.t, o.glob("journal/*.json")[0]), read, "version")
}

// runPod starts a Pod with the fixture's grant, without these targets.
func (o *oldNode) runPod(without ...string) *pod {
	p := o.n.run(strings.ToLower(rand.Text()))
	if len(without) == 0 {
		p.annotate(map[string]*string{o.n.c.names.Mounts: &o.fixture.Grant})
		return p
	}
	p.ask(o.mountsWithout(without...)...)
	return p
}

// mountsWithout returns the fixture's grant, without these targets.
func (o *oldNode) mountsWithout(targets ...string) []grant.Mount {
	return slices.DeleteFunc(grant.Decode(o.fixture.Grant).Mounts, func(m grant.Mount) bool { return slices.Contains(targets, m.Target) })
}

// awaitTargets waits until the Pod's status has these mounts, and compares their files.
func (o *oldNode) awaitTargets(p *pod, targets ...string) {
	o.t.Helper()
	await.Until(o.t, "the Pod's status", func() bool { return p.ready() != nil })
	if st := p.ready(); !slices.Equal(st.Mounted, targets) {
		o.t.Fatalf("the status is %+v", st)
	}
	for _, target := range targets {
		o.fixture.mustShow(o.t, filepath.Join(p.VolumePath(), target), target)
	}
}

func (o *oldNode) podContinues(p *pod) {
	o.runAgent()
	o.awaitTargets(p, "copy", "fork", "w")
	p.delete()
	o.mustHaveSaved()
}

func (o *oldNode) mustFinishSaves() {
	o.runAgent()
	o.mustHaveSaved()
}

// workspaceID returns the ID in the store of the workspace at a target.
func (o *oldNode) workspaceID(target string) string {
	mounts := o.mountsWithout()
	_, id, _ := strings.Cut(mounts[slices.IndexFunc(mounts, func(m grant.Mount) bool { return m.Target == target })].Workspace, "@")
	return id
}

// mustHaveSaved waits for both final saves, and mounts the workspaces on a node that has nothing but the store.
func (o *oldNode) mustHaveSaved() {
	o.t.Helper()
	for _, target := range []string{"w", "fork"} {
		id := o.workspaceID(target)
		await.Until(o.t, "the release of "+target, func() bool { return readRawHead(o.t, o.storeDir(id))["released"] == true })
		old := readRawHead(o.t, filepath.Join(o.fixture.dir, "store", nodeNamespace, id))
		mustKeepFields(o.t, target, old, readRawHead(o.t, o.storeDir(id)), "number", "time", "used_at", "pruned")
	}
	await.Until(o.t, "the old copies and the Pod to go", func() bool { return len(o.glob("cow/copies/*", "journal/*.json", "pods/*")) == 0 })

	other := o.replaceNode()
	p := other.runPod("copy")
	other.runAgent()
	other.awaitTargets(p, "fork", "w")
	if record := readJSON(o.t, other.glob("cow/copies/*/copy.json")[0]); record["version"] == nil {
		o.t.Errorf("a new copy has no version: %v", record)
	}
	p.delete()
}

// replaceNode kills the agent, and returns a node that has nothing but the store.
func (o *oldNode) replaceNode() *oldNode {
	o.n.agent.Kill()
	other := &oldNode{newReleaseWorld(o.t, o.n.c, o.api, nodeNamespace, o.n.kubeconfig), o.fixture}
	other.generation = releaseGeneration
	shell(o.t, o.store, `cp -a . "$1"`, other.store)
	return other
}

// rewriteRecords edits JSON files of the node, and returns a function that undoes that.
func (o *oldNode) rewriteRecords(paths []string, changes map[string]any) (undo func()) {
	originals := map[string][]byte{}
	for _, path := range paths {
		original, err := os.ReadFile(path)
		must(o.t, err)
		originals[path] = original
		fields := readJSON(o.t, path)
		maps.Copy(fields, changes)
		text, err := json.Marshal(fields)
		must(o.t, err)
		must(o.t, os.WriteFile(path, text, 0o600))
	}
	return func() {
		for path, text := range originals {
			must(o.t, os.WriteFile(path, text, 0o600))
		}
	}
}

func newerJournalCostsNoCopy(o *oldNode) {
	p := o.runPod()
	o.installDisk(p)
	o.mountCopies()
	o.rewriteRecords(o.glob("journal/*.json"), map[string]any{"version": 1000, "mounts": "are listed elsewhere"})
	newer := readJSON(o.t, o.glob("journal/*.json")[0])
	o.runAgent()
	o.n.agent.WaitForLog(newerMessage)
	o.awaitTargets(p, "copy", "fork", "w")
	setAside := filepath.Join(o.n.Root, "journal", p.UID+".json.unreadable")
	mustKeepFields(o.t, "the newer record", newer, readJSON(o.t, setAside))
	p.delete()
	await.Until(o.t, "the newer record to go with its Pod", func() bool { return len(o.glob("journal/"+p.UID+"*")) == 0 })
}

// newerCopyIsKept rolls the agent back, discards the copies, ends their Pod, and upgrades the agent again.
func newerCopyIsKept(o *oldNode) {
	p := o.runPod()
	o.installDisk(p)
	upgrade := o.rewriteRecords(o.glob("cow/copies/*/copy.json"), map[string]any{"version": 1000, "size": "is stored elsewhere"})
	listCopies := func() (lines []string) {
		for _, dir := range o.glob("cow/copies/*") {
			lines = append(lines, listFiles(o.t, dir)...)
		}
		return slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, `"granted" `) })
	}
	before := listCopies()
	o.discardAndEnd(p, newerMessage, "copy", "fork", "w")
	mustHaveSameFiles(o.t, "the directory of copies", listCopies(), before)
	upgrade()
	o.mustFinishSaves()
}

// newerCopyKeepsItsMounts rolls the agent back under a running Pod, revokes a copy, and upgrades the agent again.
func newerCopyKeepsItsMounts(o *oldNode) {
	p := o.runPod()
	o.installDisk(p)
	o.runAgent()
	o.awaitTargets(p, "copy", "fork", "w")
	o.n.agent.Kill()
	upgrade := o.rewriteRecords(o.glob("cow/copies/*/copy.json"), map[string]any{"version": 1000, "size": "is stored elsewhere"})
	o.runAgent()
	await.Until(o.t, "the failures", func() bool { return len(p.ready().Failed) == 3 })
	for target, message := range p.ready().Messages {
		if !strings.Contains(message, newerMessage) {
			o.t.Errorf("the message of %s is %q", target, message)
		}
		o.fixture.mustShow(o.t, filepath.Join(p.VolumePath(), target), target)
	}

	p.awaitStatus(p.ask(o.mountsWithout("copy")...))
	o.n.agent.Stop()
	if markers := o.glob("cow/copies/*/granted"); len(markers) != 2 {
		o.t.Errorf("after one of three copies is revoked, these need no new check of access: %q", markers)
	}
	upgrade()
	o.runAgent()
	p.awaitStatus(p.ask(o.mountsWithout()...))
	o.awaitTargets(p, "copy", "fork", "w")
	p.delete()
}

func damagedRecordCostsNoUnsavedWork(o *oldNode) {
	p := o.runPod()
	o.installDisk(p)
	var records []string
	for _, marker := range o.glob("cow/copies/*/unsaved") {
		records = append(records, filepath.Join(filepath.Dir(marker), "copy.json"))
	}
	repair := o.rewriteRecords(records, map[string]any{"size": "garbage"})
	o.discardAndEnd(p, "damaged", "fork", "w")
	repair()
	o.mustFinishSaves()
}

// discardAndEnd runs an agent that must refuse the targets with this message. It then requests the discard of their
// copies, deletes the Pod, and kills the agent.
func (o *oldNode) discardAndEnd(p *pod, message string, targets ...string) {
	o.runAgent()
	await.Until(o.t, "the Pod's status", func() bool { return p.ready() != nil })
	st := p.ready()
	var discards grant.Discards
	for _, c := range st.Copies {
		if slices.Contains(targets, c.Target) && strings.Contains(st.Messages[c.Target], message) {
			discards = append(discards, c.Discard())
		}
	}
	if len(discards) != len(targets) {
		o.t.Fatalf("the status is %+v", st)
	}
	p.annotate(map[string]*string{o.n.c.names.Discards: discards.Encode()})
	// The status of a new grant shows that the agent has seen the discards.
	p.awaitStatus(p.ask(o.mountsWithout("fork")...))
	must(o.t, p.ctr.Stop())
	p.remove() // by force, because the agent holds up the end of a Pod whose workspaces are not saved
	p.tornDown()
	p.forgotten()
	o.n.agent.Kill()
}

func copyOutlastsNewerHead(o *oldNode) {
	o.installDisk(nil)
	dir := o.storeDir(o.workspaceID("w"))
	newer := commitNewerRecord(o.t, dir)
	before := listFiles(o.t, dir)
	o.runAgent()
	o.n.agent.WaitForLog(newerMessage)
	o.n.agent.Stop()
	mustHaveSameFiles(o.t, "the newer directory", listFiles(o.t, dir), before)
	must(o.t, os.Remove(newer))
	o.mustFinishSaves()
}
