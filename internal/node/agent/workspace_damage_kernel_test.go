package agent_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

// saveFiles writes each file and saves it. The contents are random, so the packs have them uncompressed.
func saveFiles(p *agenttest.Pod, names ...string) (contents map[string]string) {
	p.N.T.Helper()
	contents = map[string]string{}
	for _, name := range names {
		contents[name] = string(randomBytes(20_000))
		write(p, "w/"+name, contents[name])
		mustSave(p, "w")
	}
	return contents
}

func mustReadAll(p *agenttest.Pod, contents map[string]string) {
	p.N.T.Helper()
	for name, content := range contents {
		mustRead(p, "w/"+name, content)
	}
}

// flipByte changes one byte of some content in the workspace's packs. It returns the pack's name, and a function that
// restores that from a backup.
func flipByte(n *agenttest.Node, content string) (name string, restore func()) {
	n.T.Helper()
	for _, p := range headOf(n).Packs {
		path := packPath(n, workspaceRef, p)
		backup, err := os.ReadFile(path)
		must(n.T, err)
		if at := bytes.Index(backup, []byte(content)); at >= 0 {
			damaged := bytes.Clone(backup)
			damaged[at+len(content)/2] ^= 1
			must(n.T, os.WriteFile(path, damaged, 0o600))
			return p.Name, func() { must(n.T, os.WriteFile(path, backup, 0o600)) }
		}
	}
	n.T.Fatal("no pack has the content")
	return "", nil
}

// checkWorkspace acts as the controller: it reads all packs, and records what it finds.
func checkWorkspace(n *agenttest.Node) records.Damage {
	n.T.Helper()
	series := inStore(n, workspaceRef).Series()
	report, err := checkpoints.Check(n.T.Context(), checkpoints.Ref{Series: series})
	must(n.T, err)
	head, err := checkpoints.RecordCheck(n.T.Context(), series, report)
	must(n.T, err)
	return head.Damage
}

// watchReads returns a function that lists the workspace's packs which have been read since.
func watchReads(n *agenttest.Node) (read func() []string) {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must(n.T, err)
	n.T.Cleanup(func() { unix.Close(fd) })
	_, err = unix.InotifyAddWatch(fd, storeDir(n, workspaceRef)+"/packs", unix.IN_ACCESS)
	must(n.T, err)
	packs := headOf(n).Packs
	return func() (names []string) {
		events := make([]byte, mebibyte)
		size, err := unix.Read(fd, events)
		if !errors.Is(err, unix.EAGAIN) {
			must(n.T, err)
		}
		for _, p := range packs {
			if bytes.Contains(events[:max(size, 0)], []byte(p.Name)) {
				names = append(names, p.Name)
			}
		}
		return names
	}
}

func TestOneBadByteRefusesAResumeByTheFilesNameUntilItsPackIsRestored(t *testing.T) {
	t.Parallel()
	first := newCopyNode(t)
	p, m := first.RunningPod("first"), workspaceOf(first, scratch("w"))
	mustMount(p, m)
	files := saveFiles(p, "victim", "second", "third")
	suspend(p)
	damagedPack, restorePack := flipByte(first, files["victim"])

	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.SharedVolume, n.Clock = first.SharedVolume, clock
	next := enableCopyOnWrite(n).RunningPod("next")
	want := fmt.Sprintf(`the workspace ada has damaged files in the store: "victim". Restore %s from a backup, or set spec.acceptDamage to damaged-%d to continue without those files`,
		damagedPack, headOf(n).Newest().Number)
	mustRefuse(next, m, grant.CodeWorkspaceRefused, want)
	awaitNoCopiesOf(next)
	refused := headOf(n)
	if !refused.Released || !slices.Equal(refused.Damage.Files, []string{`"victim"`}) {
		t.Fatalf("the head is %+v", refused)
	}

	// Further attempts neither lock nor restore the workspace.
	another := n.RunningPod("another")
	mustRefuse(another, m, grant.CodeWorkspaceRefused, want)
	if suspend(another); headOf(n).Number != refused.Number {
		t.Errorf("the head is %+v", headOf(n))
	}

	restorePack()
	await.Until(t, "the mount", func() bool { clock.Step(time.Minute); next.Reconcile(); return isReady(next.Status()) })
	mustReadAll(next, files)
	mustHaveLost(next, "w", grant.Loss{})
	await.Until(t, "the damage is cleared", func() bool { return !headOf(n).Damage.Exists() })
}

func TestATakeoverContinuesWithEveryIntactFileAndDeletesNothing(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	storeSnapshot(n, "base@1", map[string]string{"victim": "an older version, which must not appear instead"})
	m := workspaceOn(n, scratch("w"), "base@1")
	mustMount(p, m)
	files := saveFiles(p, "victim", "second", "third")
	suspend(p)
	restartWithoutCaches(n)
	_, restorePack := flipByte(n, files["victim"])
	mustRefuse(p, m, grant.CodeWorkspaceRefused, `"victim"`)
	awaitNoCopiesOf(p)
	damaged := headOf(n)

	m.Takeover = damaged.Damage.Name()
	mustMount(p, m)
	mustHaveLost(p, "w", grant.Loss{Cause: grant.LossDamage, SavedAt: damaged.Newest().SavedAt})
	files["victim"] = ""
	mustReadAll(p, files)
	suspend(p)

	m.Takeover = ""
	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m)
	mustHaveLost(next, "w", grant.Loss{})
	mustReadAll(next, files)
	head := headOf(n)
	keepsHistory := slices.Equal(head.Checkpoints[:len(head.Checkpoints)-1], damaged.Checkpoints)
	if !keepsHistory || head.Damage.Count > 0 || head.Takeovers[0].Damage.Count != 1 {
		t.Errorf("the head is %+v, and was %+v", head, damaged)
	}
	// A backup that turns up later still brings back the file, in the older checkpoints.
	if restorePack(); checkWorkspace(n).Exists() {
		t.Errorf("the head is %+v", headOf(n))
	}
}

func TestATakeoverContinuesFromAnEarlierCheckpointIfTheLastOneIsUnreadable(t *testing.T) {
	t.Parallel()
	lost := newCopyNode(t)
	old, m := lost.RunningPod("old"), workspaceOf(lost, scratch("w"))
	mustMount(old, m)
	files := saveFiles(old, "first", "second")
	lost.StopAgent()
	n := copyNodeBeside(t, lost)
	p, saved := n.RunningPod("pod"), headOf(n)
	must(t, os.Remove(packPath(n, workspaceRef, saved.Packs[1])))
	checkWorkspace(n)

	// The node is lost too, so the user accepts two losses, one after the other.
	m.Takeover = saved.Writer.ID
	earlier := saved.Checkpoints[0].SavedAt
	mustRefuse(p, m, grant.CodeWorkspaceRefused, "to continue from the checkpoint of "+earlier.Format(time.RFC3339))
	awaitNoCopiesOf(p)
	m.Takeover = headOf(n).Damage.Name()
	mustMount(p, m)
	mustHaveLost(p, "w", grant.Loss{Cause: grant.LossDamage, SavedAt: earlier})
	files["second"] = ""
	mustReadAll(p, files)
	m.Takeover = ""
	mustResumeElsewhere(p, copyNodeBeside(t, n).RunningPod("next"), m)
}

func TestACopyThatHasTheFilesHealsTheStoreAlthoughItHasNoChanges(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(n *agenttest.Node, content string){
		"a bad byte": func(n *agenttest.Node, content string) {
			if flipByte(n, content); checkWorkspace(n).Count != 1 {
				n.T.Fatalf("the head is %+v", headOf(n))
			}
		},
		"a missing pack": func(n *agenttest.Node, _ string) { must(n.T, os.Remove(packPath(n, workspaceRef, headOf(n).Packs[0]))) },
	} {
		for _, by := range []string{"an idle read", "a requested save", "the final save", "a kept image"} {
			t.Run(name+", "+by, func(t *testing.T) {
				t.Parallel()
				n := newCopyNode(t)
				p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
				mustMount(p, m)
				files := saveFiles(p, "victim", "second")
				if by == "a kept image" {
					suspend(p)
				}
				damage(n, files["victim"])
				packs := len(headOf(n).Packs)
				switch by {
				case "an idle read":
					p.NameRecord(headOf(n).Writer.ID, headOf(n).Number)
					p.Reconcile()
				case "a requested save":
					mustSave(p, "w")
				case "the final save":
					suspend(p)
				default:
					m.Takeover = headOf(n).Damage.Name() // it accepts a loss that does not occur
					mustMount(p, m)
					mustHaveLost(p, "w", grant.Loss{})
					m.Takeover = ""
				}
				await.Until(t, "the store is healed", func() bool {
					head := headOf(n)
					// A missing pack also had the root of an older checkpoint, which no copy has.
					return len(head.Packs) > packs && head.Damage.Count == 0 && !head.NeedsFullSave
				})
				suspend(p)
				next := copyNodeBeside(t, n).RunningPod("next")
				mustMount(next, m)
				mustReadAll(next, files)
			})
		}
	}
}

func TestARecordSurvivesABadByteAndIsRefusedByItsNameAfterMore(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	files := saveFiles(p, "file")
	damageHead := func(places int) (name string) {
		suspend(p)
		name = fmt.Sprint(headOf(n).Number, ".json")
		path := filepath.Join(storeDir(n, workspaceRef), "records", name)
		content, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path, []byte(strings.Replace(string(content), "packs", "picks", places)), 0o600))
		return name
	}
	damageHead(1)
	mustMount(p, m)
	mustReadAll(p, files)
	name := damageHead(-1)
	mustRefuse(p, m, grant.CodeWorkspaceRefused, "the workspace ada: a record in the store is damaged: "+name)

	// The remedy of the documentation. The record before it has the same checkpoint, and its writer has not released it.
	suspend(p)
	must(t, os.Remove(filepath.Join(storeDir(n, workspaceRef), "records", name)))
	m.Takeover = headOf(n).Writer.ID
	mustMount(p, m)
	mustReadAll(p, files)
}

func TestAResumeOnTheSameNodeAndItsReleaseReadNoPack(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	files := saveFiles(p, "first", "second")
	suspend(p)
	readPacks := watchReads(n)
	mustMount(p, m)
	mustReadAll(p, files)
	suspend(p)
	if read := readPacks(); len(read) > 0 {
		t.Errorf("the node has read %v", read)
	}
	restartWithoutCaches(n)
	if mustMount(p, m); len(readPacks()) == 0 {
		t.Error("the reads of a restore go unnoticed")
	}
}
