package workspace_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// fileNames returns all files that the Pods of a wholeLife write. They are few, so that earlier states often come back.
func fileNames() []string { return []string{"a", "b", "c", "d"} }

// wholeLife is a workspace from its first mount to its purge. Three nodes and the controller reach its store through an
// unreliable network.
type wholeLife struct {
	*world
	random  *rand.Rand
	network *storagetest.Network
	nodes   []*node
	names   int // how many Pods and snapshots there have been

	// holder is the Pod that has the workspace, or nil. files are those of its copy, or else of the newest checkpoint.
	holder *pod
	files  []string
	// allowed are the states that the newest checkpoint may have: the last that was reported as saved, and all since.
	allowed [][]string
	// rewind and drop are the results that were reported last.
	rewind, drop records.Result
	// dropped is the number before which all checkpoints were reported as dropped.
	dropped int64
	// lost is a superseded Pod whose node has yet to return, or nil. lostFiles are those of its copy.
	lost      *pod
	lostFiles []string
	reconnect func()
}

//soak:also workspaces
func TestAWholeLifeWithDroppedDelayedDuplicatedAndReorderedRequests(t *testing.T) {
	for seed := range soak.Size(uint64(2), 100) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			inWorld(t, &sync.Map{}, func(w *world) {
				l := &wholeLife{world: w, random: rand.New(rand.NewPCG(seed, 0)), allowed: [][]string{nil}}
				faults := storagetest.Conditions{FaultOneIn: 4, ReadFaultOneIn: 100, LateOneIn: 30}
				l.network = storagetest.NewNetwork(storage.Local(filepath.Dir(w.storeDir())), seed, faults)
				w.front = l.network
				l.nodes = []*node{w.newNode(), w.newNode(), w.newNode()}
				l.live(60)
				l.end()
			})
		})
	}
}

func (l *wholeLife) live(steps int) {
	type action struct {
		name string
		run  func()
	}
	always := []action{{"rewind", l.rewindOrCancel}, {"drop", l.dropHistory}, {"snapshot", l.snapshot}, {"strike", l.network.Strike}, {"return", l.lostNodeReturns}}
	mounted := append(slices.Clip(always),
		action{"save", l.save}, action{"save", l.save}, action{"wait", func() { l.advance(saveInterval) }}, action{"prune", l.makePruneDue},
		action{"restart", l.restart}, action{"suspend", l.suspend}, action{"take over", l.loseNode})
	unmounted := append(slices.Clip(always), action{"resume", l.resume}, action{"resume", l.resume}, action{"give up", l.giveUpMount}, action{"check", l.deleteStrays})
	for range steps {
		actions := unmounted
		if l.holder != nil {
			actions = mounted
			l.edit()
		}
		next := actions[l.random.IntN(len(actions))]
		l.Logf("%s, with the files %v", next.name, l.files)
		next.run()
		l.checkInvariants()
	}
}

func (l *wholeLife) checkInvariants() {
	l.Helper()
	head := l.head()
	if len(head.Missing) > 0 || head.Damage.Exists() || head.NeedsFullSave {
		l.Fatalf("the head is damaged: %+v", head)
	}
	if stored := l.filesOf(checkpoints.Ref{Series: l.series()}); !l.isAllowed(stored) {
		l.Fatalf("the newest checkpoint has %v, want one of %v", stored, l.allowed)
	}
	hasRightLock := !head.IsOpen()
	if l.holder != nil {
		hasRightLock = head.IsLockedBy(l.holder.copyID)
		l.holder.wantFiles(l.files...)
	}
	head.Rewind.Message = l.rewind.Message // which a drop clears
	hasSameRewind := head.Rewind.Result == l.rewind
	hasDroppedOne := len(head.Checkpoints) > 0 && head.Checkpoints[0].Number < l.dropped
	if !hasRightLock || hasDroppedOne || !hasSameRewind || head.Drop.Result != l.drop {
		l.Fatalf("the head is %+v, want the results %+v and %+v", head, l.rewind, l.drop)
	}
}

func (l *wholeLife) isAllowed(files []string) bool {
	return slices.ContainsFunc(l.allowed, func(state []string) bool { return slices.Equal(state, files) })
}

func (l *wholeLife) filesOf(ref checkpoints.Ref) []string {
	return slices.DeleteFunc(fileNames(), func(name string) bool { return !l.has(ref, name) })
}

// settleOn notes that the store was reported to have these files.
func (l *wholeLife) settleOn(files []string) {
	l.files = files
	l.allowed = [][]string{files}
}

// until repeats an attempt, and lets the agents retry in between.
func (l *wholeLife) until(what string, attempt func() bool) {
	l.Helper()
	for range 100 {
		if attempt() {
			return
		}
		l.advance(retryDelay)
	}
	l.Fatalf("%s never succeeds; the head is %+v", what, l.head())
}

// asController returns the series with the faults of the network.
func (l *wholeLife) asController() records.Series {
	return records.Series{Storage: l.network, Dir: filepath.Base(l.storeDir())}
}

// control commits a change that can be repeated, and announces it.
func (l *wholeLife) control(change func(*records.Record) error) {
	l.Helper()
	l.until("the controller's commit", func() bool {
		_, err := l.asController().Update(l.Context(), change)
		return err == nil || errors.Is(err, records.ErrPurged)
	})
	if l.holder != nil {
		l.holder.announce(l.head().Number)
	}
}

func (l *wholeLife) edit() {
	if l.random.IntN(3) == 0 {
		return
	}
	name := fileNames()[l.random.IntN(len(fileNames()))]
	if i, exists := slices.BinarySearch(l.files, name); exists {
		l.must(l.holder.disk.Delete(l.holder.copyID, name))
		l.files = slices.Delete(slices.Clone(l.files), i, i+1)
	} else {
		l.holder.mustWrite(name)
		l.files = slices.Insert(slices.Clone(l.files), i, name)
	}
	l.allowed = append(l.allowed, l.files)
}

func (l *wholeLife) save() {
	if l.holder.save() == nil {
		l.settleOn(l.files)
	}
}

func (l *wholeLife) newName(kind string) string {
	l.names++
	return fmt.Sprint(kind, "-", l.names)
}

// newPodOnFreeNode returns a Pod on a node that has no copy.
func (l *wholeLife) newPodOnFreeNode() *pod {
	free := slices.DeleteFunc(slices.Clone(l.nodes), func(n *node) bool { return len(n.disk.Copies()) > 0 })
	return free[l.random.IntN(len(free))].newPod(l.newName("pod"))
}

func (l *wholeLife) mustMount(p *pod) {
	l.Helper()
	l.until("the mount", func() bool { return p.mount() == nil })
}

func (l *wholeLife) mustRelease(p *pod) {
	l.Helper()
	p.revoke()
	l.until("the release", func() bool { return len(p.disk.Copies()) == 0 })
}

func (l *wholeLife) resume() {
	l.holder = l.newPodOnFreeNode()
	l.mustMount(l.holder)
}

func (l *wholeLife) giveUpMount() {
	p := l.newPodOnFreeNode()
	_ = p.mount()
	l.mustRelease(p)
}

func (l *wholeLife) suspend() {
	l.mustRelease(l.holder)
	l.holder = nil
	l.settleOn(l.files)
}

func (l *wholeLife) restart() {
	l.holder.stop()
	l.holder.start(nil)
	l.mustMount(l.holder)
}

// loseNode cuts the holder's node off, and continues on another one. What it has sent can still arrive.
func (l *wholeLife) loseNode() {
	l.lostNodeReturns()
	l.lost = l.holder
	l.lostFiles = l.files
	l.reconnect = l.lost.failStore()
	l.holder = l.newPodOnFreeNode()
	l.holder.request.Takeover = l.lost.copyID
	l.mustMount(l.holder)
	files, err := l.holder.disk.List(l.holder.copyID)
	if err != nil || !l.isAllowed(files) {
		l.Fatalf("the successor has %v, want one of %v: %v", files, l.allowed, err)
	}
	if slices.Equal(files, l.lostFiles) {
		l.lostFiles = nil
	}
	l.settleOn(files)
}

func (l *wholeLife) lostNodeReturns() {
	if l.lost == nil {
		return
	}
	l.reconnect()
	if err := l.lost.save(); err == nil {
		l.Fatal("the save of a superseded writer has succeeded")
	}
	l.mustRelease(l.lost)
	l.network.Strike()
	recovered := l.filesOf(checkpoints.Ref{Series: l.series(), Recovered: l.lost.copyID})
	if l.lostFiles != nil && !slices.Equal(recovered, l.lostFiles) {
		l.Fatalf("the recovered changes have %v, want %v", recovered, l.lostFiles)
	}
	l.lost = nil
}

func (l *wholeLife) rewindOrCancel() {
	kept := l.head().Checkpoints
	if len(kept) == 0 {
		return
	}
	target := kept[l.random.IntN(len(kept))].Number
	targetFiles := l.filesOf(checkpoints.Ref{Series: l.series(), Number: target})
	request := l.rewind.Request + 1
	l.control(func(r *records.Record) error { return r.RequestRewind(request, target, pack.Digest{}) })
	l.tryRewind(request)
	if l.random.IntN(2) == 0 {
		l.control(func(r *records.Record) error { return r.FailRewind(request, "RequestCanceled", "") })
	}
	l.until("the rewind", func() bool {
		l.tryRewind(request)
		return !l.head().Rewind.Pending
	})
	if l.holder != nil {
		l.mustMount(l.holder)
	}
	head := l.head()
	l.rewind = head.Rewind.Result
	if !l.rewind.HasSucceeded() {
		return
	}
	if previous := l.filesOf(checkpoints.Ref{Series: l.series(), Number: head.Rewind.Previous.Number}); !slices.Equal(previous, l.files) {
		l.Fatalf("the state before the rewind has %v, want %v", previous, l.files)
	}
	l.settleOn(targetFiles)
}

// tryRewind leaves its result to the head.
func (l *wholeLife) tryRewind(request int64) {
	if l.holder != nil {
		_ = l.holder.mount()
		return
	}
	_, _ = checkpoints.Rewind(l.Context(), l.asController(), request, nil)
}

func (l *wholeLife) dropHistory() {
	request := l.drop.Request + 1
	l.control(func(r *records.Record) error { return r.RequestDrop(request, 0, pack.Digest{}) })
	if l.holder == nil {
		if _, err := checkpoints.DropHistory(l.Context(), l.asController(), request); err != nil {
			l.control(func(r *records.Record) error { return r.FailDrop(request, records.ReasonDropFailed, "") })
		}
	}
	l.until("the drop", func() bool { return !l.head().Drop.Pending })
	drop := l.head().Drop
	if l.drop = drop.Result; drop.HasSucceeded() {
		l.dropped = drop.Before
	}
}

func (l *wholeLife) snapshot() {
	newest := l.head().Newest()
	if !newest.Exists() {
		return
	}
	want := l.filesOf(checkpoints.Ref{Series: l.series(), Number: newest.Number})
	id := l.newName("snapshot")
	dir := l.inStore(id + "@" + id)
	l.must(dir.Create(l.Context(), records.KindSnapshot))
	l.until("the snapshot", func() bool {
		from := checkpoints.Ref{Series: l.asController(), Number: newest.Number}
		_, err := checkpoints.Snapshot(l.Context(), from, records.Series{Storage: l.network, Dir: id}, checkpoints.SnapshotOptions{MaxBytes: pack.NoLimit})
		return err == nil
	})
	l.network.Strike()
	if got := l.filesOf(checkpoints.Ref{Series: dir.Series()}); !slices.Equal(got, want) {
		l.Fatalf("the snapshot has %v, want %v", got, want)
	}
}

func (l *wholeLife) deleteStrays() { _ = l.asController().DeleteStrays(l.Context(), l.head()) }

// end checks that one check of the controller deletes all strays, and that a purge leaves only its tombstone.
func (l *wholeLife) end() {
	l.lostNodeReturns()
	if l.holder != nil {
		l.suspend()
	}
	l.network.Strike()
	l.must(l.series().DeleteStrays(l.Context(), l.head()))
	l.checkInvariants()
	packs, _ := os.ReadDir(l.storeDir() + "/packs")
	if head := l.head(); len(packs) != len(head.AllPacks()) {
		l.Fatalf("the packs are %v, and the head is %+v", packs, head)
	}

	l.resume()
	l.holder.mustWrite("unsaved")
	_ = l.holder.save()
	l.control(func(r *records.Record) error {
		*r = r.Tombstone()
		return nil
	})
	l.mustRelease(l.holder)
	l.holder.wantState(workspace.Released)
	l.network.Flush()
	l.must(l.series().DeleteContent(l.Context()))
	left, err := l.series().Storage.ListAll(l.Context(), l.series().Dir)
	if err != nil || len(left) != 1 || !l.head().Purged {
		l.Fatalf("the purged directory has %v, %v", left, err)
	}
}
