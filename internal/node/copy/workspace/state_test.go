package workspace_test

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func stories() map[string]func(*world) {
	return map[string]func(*world){
		"the next Pod waits for the release, and continues":           nextPodContinues,
		"cached packs heal the store":                                 cachedPacksHealTheStore,
		"a kept image spares the restore, also if it is outdated":     keptImageSparesTheRestore,
		"periodic saves store changes, and are silent without":        periodicSaves,
		"a checkpoint that the store has lost is saved again at once": lostCheckpointIsSavedAgain,
		"another base is refused before the lock":                     anotherBaseIsRefused,
		"the loser of a race for the lock releases nothing":           loserReleasesNothing,
		"a failed restore releases the lock":                          failedRestoreReleases,
		"a panic in a restore releases the lock":                      panicReleases,
		"a revocation during the restore is not forgotten":            revokedWhileRestoring,
		"a copy that can be written is saved, but not released":       writableCopyIsNotReleased,
		"a Pod takes its copy back from a final save that hangs":      takenBackFromAHungSave,
		"a Pod that returns just after the final save keeps its copy": takenBackAtTheLastMoment,
		"a mount completes a failed release, and opens a new copy":    mountCompletesTheRelease,
		"a hung store delays no remount, and shows in the status":     hungStoreDelaysNoRemount,
		"a Pod has one save at a time, and waits for no other Pod":    oneSaveForEachPod,
		"a superseded copy stops its writers, and saves aside":        supersededCopySavesAside,
		"a takeover is noticed by the final save":                     takeoverDuringTheFinalSave,
		"a takeover is noticed before a remount after a reboot":       takeoverDuringAReboot,
		"a save that a takeover overtakes is fenced":                  overtakenSaveIsFenced,
		"changes are discarded only with proof of the deletion":       deletionNeedsProof,
		"a superseded copy of a deleted workspace is removed":         deletionOfASupersededCopy,
		"a purge during a recovered save leaves only the tombstone":   purgeDuringARecoveredSave,
		"a retained workspace gets its final save, and no new writer": retainedWorkspace,
		"the ID of another object is refused":                         otherObjectIsRefused,
		"a commit of the controller fails neither a lock nor a save":  controllerCommitsMeanwhile,
		"a superseded copy stores what its successor cannot read":     supersededCopyOfADamagedCheckpoint,
		"an image that does not fit outlasts a failed restore":        keptImageOfADamagedCheckpoint,
		"a prune that hangs delays no save and no release":            hungPruneDelaysNothing,
		"final saves alone leave few packs":                           onlyFinalSaves,
		"a new agent keeps a granted copy open":                       restartWhileOpen,
		"a new agent keeps a revoked copy that is still held":         restartWhileHeld,
		"a new agent releases after the commit of the final save":     restartBetweenCommitAndRelease,
		"a requested save has a checkpoint, and its note":             savesWithNotes,
		"a save keeps as many checkpoints as the record says":         savesAreThinned,
		"a rewind is undone by another, in place":                     rewindAndUndo,
		"a promotion is reported and undone like a rewind":            promoteAndUndo,
		"a promotion can be canceled until its commit":                canceledPromotion,
		"a fork that is purged leaves its parent the present state":   promotionOfAPurgedFork,
		"a refused rewind is recorded, and not repeated":              refusedRewind,
		"a file that is open for writing fails a rewind":              rewindOfAWritableCopy,
		"a rewind can be canceled until its commit":                   canceledRewind,
		"a damaged target leaves the copy as it is":                   rewindToADamagedTarget,
		"a full store fails a rewind, and leaves the Pod its state":   rewindOnAFullStore,
		"a target that does not fit leaves the Pod its state":         rewindToATargetThatDoesNotFit,
		"a revocation leaves a rewind to the controller":              revokedDuringARewind,
		"a takeover during a rewind loses nothing":                    takeoverDuringARewind,
		"a purge during a rewind removes the copy":                    purgeDuringARewind,
		"a new agent completes a rewind, and keeps the lock":          restartDuringARewind,
		"a new agent reports the damage that a rewind meets":          damageAfterARestartDuringARewind,
		"no Pod sees what a pending rewind replaces":                  openWithAPendingRewind,
		"an offer from before a rewind conflicts":                     offerFromBeforeARewind,
		"a kept image serves a rewind to its content":                 keptImageAndRewinds,
		"the writer drops history, but not before its saves":          writerDropsHistory,
	}
}

func TestTheStoriesOfWorkspacesCoverEveryTransition(t *testing.T) {
	var edges sync.Map
	ran := 0
	for name, story := range stories() {
		t.Run(name, func(t *testing.T) {
			ran++
			inWorld(t, &edges, story)
		})
	}
	if ran < len(stories()) { // -run has selected some
		return
	}
	for _, edge := range workspace.Edges() {
		if _, ok := edges.Load(edge); !ok {
			t.Errorf("no story has the transition %s", edge)
		}
	}
}

func TestTheStateDiagramShowsTheTableOfTransitions(t *testing.T) {
	text, err := os.ReadFile("../../../../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile("(?s)```mermaid\nstateDiagram-v2\n(.*?)\n```").FindStringSubmatch(string(text))
	want := "    " + strings.Join(append(workspace.Edges(), "Released --> [*]"), "\n    ")
	if match == nil || match[1] != want {
		t.Errorf("the state diagram of ARCHITECTURE.md must have the lines:\n%s", want)
	}
}

func nextPodContinues(w *world) {
	first := w.openWith("work")
	first.wantState(workspace.Open)
	next := w.newNode().newPod("next")
	w.wantCode(next.mount(), grant.CodeWorkspaceInUse, "the Pod first")
	next.wantNoCopies()

	first.retain(overlay.Retention{PodEnded: true})
	first.wantState(workspace.Released)
	next.mustMount()
	next.wantFiles("work")
	if got := next.status(); got != (workspace.Status{Record: w.head().Number, Checkpoint: w.head().Newest().Number}) {
		w.Errorf("the status is %+v", got)
	}
}

func keptImageSparesTheRestore(w *world) {
	p := w.openWith("work")
	p.revoke()
	w.advance(time.Hour)
	p.mustMount()
	p.wantFiles("work")
	if m := p.agent.Metrics(); m.Resumes.Successes != 1 || m.Restores.Successes != 1 || m.Saves.Successes != 1 {
		w.Errorf("the metrics are %+v", m)
	}
	p.revoke()
	w.openWith("more").revoke()
	p.stop()
	p.start(nil)
	p.mustMount()
	p.wantFiles("work", "more")
	if m := p.agent.Metrics(); m.Restores.Successes != 0 || m.Found != (nodeview.Found{OutdatedCopy: 1}) {
		w.Errorf("the metrics of the next agent are %+v", m)
	}
}

func cachedPacksHealTheStore(w *world) {
	p := w.openWith("work")
	p.revoke()
	p.agent.disk.EvictImage(p.copyID)
	w.must(os.Remove(w.packPath(w.head().Packs[0])))
	p.mustMount()
	p.revoke()
	if found := p.agent.Metrics().Found; found != (nodeview.Found{Packs: 1}) {
		w.Errorf("the opens have found %+v", found)
	}
	w.mustResume("work")
}

func periodicSaves(w *world) {
	p := w.openWith("work")
	if w.advance(saveInterval / 2); w.hasStored("", "work") {
		w.Error("the save is early")
	}
	if w.advance(saveInterval / 2); !w.hasStored("", "work") || p.status() != (workspace.Status{Record: w.head().Number, Checkpoint: w.head().Newest().Number}) {
		w.Fatalf("after the interval, the status is %+v", p.status())
	}
	number, enqueued := w.head().Number, p.agent.enqueued.Load()
	w.advance(saveInterval)
	p.failStore()
	w.advance(saveInterval)
	if w.head().Number != number || p.agent.enqueued.Load() != enqueued {
		w.Errorf("an idle workspace has a new record, or the status %+v", p.status())
	}
	if p.save() == nil {
		w.Error("a requested save succeeds without the store")
	}
}

func lostCheckpointIsSavedAgain(w *world) {
	p := w.openWith("work")
	dir, backup := w.storeDir(), w.TempDir()
	w.must(os.CopyFS(backup, os.DirFS(dir)))
	w.must(p.save())
	w.must(os.RemoveAll(dir))
	w.must(os.CopyFS(dir, os.DirFS(backup)))
	if p.advance(readInterval); !w.hasStored("", "work") {
		w.Errorf("the store lacks the file, and the status is %+v", p.status())
	}
}

func anotherBaseIsRefused(w *world) {
	w.openWith("work").revoke()
	number, p := w.head().Number, w.newNode().newPod("other")
	p.request.Base = grant.Base{Kind: grant.KindGit, Source: "https://example.com/app"}
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "give the mount that base")
	if p.wantNoCopies(); w.head().Number != number {
		w.Errorf("the head is %+v", w.head())
	}
}

func loserReleasesNothing(w *world) {
	winner, loser := w.newNode().newPod("winner"), w.newNode().newPod("loser")
	loser.before("write the record", winner.mustMount)
	w.wantCode(loser.mount(), grant.CodeWorkspaceInUse, "another Pod")
	if loser.wantNoCopies(); !w.head().IsOpen() || w.head().Writer.ID != winner.copyID {
		w.Errorf("the head is %+v", w.head())
	}
}

func failedRestoreReleases(w *world) {
	w.openWith("work").revoke()
	saved := w.head()
	w.must(os.WriteFile(w.packPath(saved.Packs[0]), []byte("damage"), 0o600))
	p := w.newNode().newPod("next")
	err := p.mount()
	w.wantCode(err, grant.CodeWorkspaceRefused, saved.Packs[0].Name)
	if p.wantNoCopies(); !errors.Is(err, store.ErrDamaged) || w.head().IsOpen() || w.head().Newest() != saved.Newest() {
		w.Errorf("after %v, the head is %+v", err, w.head())
	}
}

func panicReleases(w *world) {
	p := w.newNode().newPod("pod")
	p.before("mount", func() { panic("a bug") })
	if err := p.mount(); err == nil || !w.head().Released {
		w.Errorf("after %v, the head is %+v", err, w.head())
	}
	p.wantNoCopies()
}

func revokedWhileRestoring(w *world) {
	p := w.newNode().newPod("pod")
	p.before("mount", p.revoke)
	p.mustMount()
	p.wantState(workspace.Released)
}

func writableCopyIsNotReleased(w *world) {
	p := w.openWith()
	p.revokeWhileHeld()
	p.mustWrite("held")
	if w.advance(saveInterval); !w.hasStored("", "held") {
		w.Error("the periodic saves have ended")
	}
	p.wantState(workspace.Open)

	// The agent has not found this process.
	closeFile, err := p.disk.Create(p.copyID, "hidden")
	w.must(err)
	p.revoke()
	p.wantState(workspace.Finalizing)
	if w.wantCode(p.status().Err, grant.CodeSaveFailed, "open for writing"); !w.hasStored("", "hidden") || !w.head().IsOpen() {
		w.Errorf("the head is %+v", w.head())
	}
	p.mustWrite("late")
	closeFile()
	w.advance(retryDelay)
	p.wantState(workspace.Released)
	w.mustResume("held", "hidden", "late")
}

func takenBackFromAHungSave(w *world) {
	p := w.openWith("work")
	id := p.copyID
	_, undo := p.hangStore()
	p.revoke()
	p.wantState(workspace.Finalizing)
	if err := p.write("late"); !errors.Is(err, unix.EROFS) {
		w.Errorf("writing during the final save: %v", err)
	}
	p.mustMount()
	if p.wantState(workspace.Open); p.copyID != id || p.status().Err != nil {
		w.Errorf("the copy is %s, and its status %+v", p.copyID, p.status())
	}
	undo()
	p.mustWrite("more")
	p.revoke()
	w.mustResume("work", "more")
}

func takenBackAtTheLastMoment(w *world) {
	p := w.openWith("work")
	w.must(p.save())
	id := p.copyID
	// The final save has nothing to commit, and does not notice the interruption after its last read.
	steps := p.countSteps(storeStep, func() { w.must(p.save()) })
	p.afterSteps(storeStep, steps, func() { p.agent.Retain("first", overlay.Retention{InUse: []string{workspaceRef}}) })
	p.revoke()
	p.wantState(workspace.Open)
	if p.mustMount(); p.copyID != id {
		w.Error("the Pod has another copy")
	}
	p.mustWrite("more")
	p.revoke()
	w.advance(retryDelay)
	w.mustResume("work", "more")
}

func mountCompletesTheRelease(w *world) {
	p := w.openWith("work")
	id := p.copyID
	var undo func()
	p.before("remove unsaved", func() { undo = p.failStore() })
	p.revoke()
	p.wantState(workspace.Releasing)
	if p.status().Err == nil || p.mount() == nil || !errors.Is(p.save(), overlay.ErrDiscarded) {
		w.Fatalf("without the store, the status is %+v", p.status())
	}
	undo()
	if p.mustMount(); p.copyID == id || len(w.head().Takeovers) > 0 {
		w.Errorf("the head is %+v", w.head())
	}
	p.wantFiles("work")
	w.advance(retryDelay)
	p.wantState(workspace.Open)
}

func hungStoreDelaysNoRemount(w *world) {
	p := w.openWith("work")
	calls, _ := p.hangStore()
	w.advance(saveInterval)
	p.mustMount()
	if calls.Load() != 1 || !p.status().UnsavedSince.Equal(w.clock.Now()) {
		w.Errorf("after %d calls, the status is %+v", calls.Load(), p.status())
	}
}

// The saves of all Pods' workspaces together could exceed the agent's memory.
func oneSaveForEachPod(w *world) {
	n := w.newNode()
	var pods []*pod
	for id, name := range map[string]string{"a1": "a", "a2": "a", "b1": "b"} {
		w.must(w.inStore("name@"+id).Create(w.Context(), records.KindWorkspace))
		p := n.newPod(name)
		p.request.Key.Workspace = "name@" + id
		p.mustMount()
		pods = append(pods, p)
	}
	calls, _ := n.hangStore()
	for _, p := range pods {
		p.revoke()
	}
	if calls.Load() != 2 || n.agent.Metrics().FinalSaves != 3 {
		w.Errorf("%d saves are running, and the metrics are %+v", calls.Load(), n.agent.Metrics())
	}
}

func supersededCopySavesAside(w *world) {
	old := w.openWith("saved")
	w.must(old.save())
	old.mustWrite("unsaved")
	successor := w.takeOver(old)
	successor.wantFiles("saved")
	newest := w.head()

	old.advance(readInterval)
	old.wantState(workspace.Superseded)
	if err := old.write("late"); !errors.Is(err, unix.EROFS) || !w.hasStored(old.copyID, "unsaved") {
		w.Errorf("the changes are not recovered, or a write returns %v", err)
	}
	for _, err := range []error{old.status().Err, old.save(), old.agent.Check("first", old.copyID)} {
		w.wantCode(err, grant.CodeSuperseded, "taken over")
	}

	_, undo := old.hangStore()
	old.revoke()
	old.wantState(workspace.Recovering)
	old.revokeWhileHeld()
	old.wantState(workspace.Superseded)
	w.wantCode(old.mount(), grant.CodeWorkspaceInUse, "taken over")
	undo()
	old.revoke()
	old.wantState(workspace.Released)
	if w.head().Number != newest.Number || len(old.agent.disk.KeptImages()) > 0 {
		w.Errorf("the superseded copy has kept its image, or made the head %+v", w.head())
	}
}

func takeoverDuringTheFinalSave(w *world) {
	old := w.openWith("unsaved")
	successor := w.takeOver(old)
	old.revoke()
	if old.wantState(workspace.Released); !w.hasStored(old.copyID, "unsaved") {
		w.Error("the changes are not recovered")
	}
	successor.revoke()
	w.mustResume()
}

func takeoverDuringAReboot(w *world) {
	old := w.openWith("unsaved")
	id := old.copyID
	old.stop()
	w.takeOver(old).revoke()
	old.disk.Reboot()
	// The first save of the new agent fails, so the mount is the first to read the store.
	restore := w.hideStore()
	old.start(nil)
	restore()
	w.wantCode(old.mount(), grant.CodeWorkspaceInUse, "taken over")
	w.advance(retryDelay)
	old.mustMount()
	if old.wantFiles(); !w.hasStored(id, "unsaved") {
		w.Error("the changes are not recovered")
	}
}

func overtakenSaveIsFenced(w *world) {
	old := w.openWith()
	w.must(old.save())
	steps := old.countSteps(storeStep, func() { w.must(old.save()) })
	old.mustWrite("unsaved")
	var successor *pod
	old.afterSteps(storeStep, steps, func() { successor = w.takeOver(old) })
	if err := old.save(); err == nil || w.head().Writer.ID != successor.copyID || w.hasStored("", "unsaved") {
		w.Fatalf("after %v, the head is %+v", err, w.head())
	}
	if w.advance(retryDelay); !w.hasStored(old.copyID, "unsaved") {
		w.Error("the changes are not recovered")
	}
}

// hideStore makes the store look like another one.
func (w *world) hideStore() (restore func()) {
	dir := w.storeDir()
	w.must(os.Rename(dir, dir+"-away"))
	return func() { w.must(os.Rename(dir+"-away", dir)) }
}

func deletionNeedsProof(w *world) {
	p := w.openWith("work")
	restore := w.hideStore()
	p.revoke()
	for range 10 {
		w.advance(saveInterval)
	}
	p.wantState(workspace.Finalizing)
	p.wantFiles("work")
	w.wantCode(p.status().Err, grant.CodeSaveFailed, "does not exist")
	if m := p.agent.Metrics(); m.UnsavedSeconds != 10*saveInterval.Seconds() || m.Saves.Failures != 11 {
		w.Errorf("the metrics are %+v", m)
	}
	restore()
	w.purge()
	w.advance(retryDelay)
	p.wantState(workspace.Released)
}

func deletionOfASupersededCopy(w *world) {
	old := w.openWith("unsaved")
	w.takeOver(old)
	old.advance(readInterval)
	w.purge()
	old.wantState(workspace.Superseded)
	old.revoke()
	old.wantState(workspace.Released)
}

func restartWhileOpen(w *world) {
	p := w.openWith()
	p.stop()
	p.mustWrite("without an agent")
	p.start(nil)
	if p.wantState(workspace.Open); !w.hasStored("", "without an agent") || !p.status().UnsavedSince.IsZero() {
		w.Errorf("the new agent has not saved at once: %+v", p.status())
	}
}

func restartWhileHeld(w *world) {
	p := w.openWith()
	p.revokeWhileHeld()
	p.stop()
	p.start(p)
	p.wantState(workspace.Open)
	p.mustWrite("held")
	p.retain(overlay.Retention{})
	w.mustResume("held")
}

func restartBetweenCommitAndRelease(w *world) {
	var files []string
	for _, step := range []string{"remove unsaved", "keep the image", "remove the record"} {
		p := w.openWith(step)
		files = append(files, step)
		p.before(step, p.agent.kill)
		p.revoke()
		p.stop()
		committed := w.head()
		if locked := step != "remove the record"; !w.hasStored("", step) || committed.IsOpen() != locked || len(p.disk.Copies()) != 1 {
			w.Fatalf("%s: the head is %+v, and the node has %+v", step, committed, p.disk.Copies())
		}
		// The new agent needs no Retain, and so no API server.
		p.start(nil)
		if p.wantState(workspace.Released); !w.head().Released || !slices.Equal(w.head().Checkpoints, committed.Checkpoints) {
			w.Fatalf("%s: the head is %+v, and was %+v", step, w.head(), committed)
		}
	}
	w.mustResume(files...)
}
