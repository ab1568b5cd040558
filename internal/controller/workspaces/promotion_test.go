package workspaces

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const parentChanged = v1alpha1.ReasonParentChanged

func TestPromotions(t *testing.T) {
	for name, test := range map[string]func(*workspaces){
		"it compares with the fork's last promotion":          comparesWithLastPromotion,
		"a later fork of the same name starts again":          laterForkStartsAgain,
		"a fork of an older checkpoint lacks the newer ones":  forkOfOlderCheckpoint,
		"forks compare with what they have in common":         promotionsBetweenForks,
		"a lost comparison refuses it, unless it is forced":   lostComparisonRefuses,
		"a failed comparison names no file":                   failedComparisonNamesNoFile,
		"ignored files and the changes of a root are named":   ignoredAndRootAreReported,
		"it is refused exactly if it would drop unknown work": randomPromotions,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, newObjects(t))) })
	}
}

// saveFiles saves a checkpoint whose changes are exactly these files.
func (f *workspaces) saveFiles(w *v1alpha1.Workspace, names ...string) {
	f.Helper()
	files := map[string]string{}
	for _, name := range names {
		files[name] = checkpointstest.Incompressible(1)
	}
	_, err := checkpointstest.Save(f.Context(), f.store.SeriesOf(w), files)
	f.must(err)
}

// forkWith returns a fork whose changes are these files.
func (f *workspaces) forkWith(origin *v1alpha1.Workspace, names ...string) *v1alpha1.Workspace {
	f.Helper()
	fork := f.fork(origin)
	f.saveFiles(fork, names...)
	return fork
}

func forced(r *v1alpha1.RewindRequest) { r.ForceRequest = r.Request }
func dryRun(r *v1alpha1.RewindRequest) { r.DryRunRequest = r.Request }

// expectPromotion requests a promotion, and checks its result and the changes that it names.
func (f *workspaces) expectPromotion(fork, into *v1alpha1.Workspace, reason string, changed ...string) {
	f.Helper()
	f.promote(fork, into)
	f.expectChanged(into, reason, changed...)
}

func (f *workspaces) expectChanged(w *v1alpha1.Workspace, reason string, changed ...string) {
	f.Helper()
	before := f.head(w).Newest()
	f.expectRewind(w, reason, "")
	if got := f.head(w).Rewind.Overwritten.Changed.First; !slices.Equal(got, changed) || w.Status.Rewind.Changed != int64(len(changed)) {
		f.Fatalf("the changes are %q, and the status counts %d, want %q", got, w.Status.Rewind.Changed, changed)
	}
	if isKept := f.head(w).Newest() == before; isKept == (reason == completed) {
		f.Fatalf("after %s, the newest checkpoint is %+v, and was %+v", reason, f.head(w).Newest(), before)
	}
}

func (f *workspaces) undo(w *v1alpha1.Workspace) {
	f.Helper()
	f.rewind(w, f.head(w).Rewind.Previous)
	f.expectRewind(w, completed, "")
}

func comparesWithLastPromotion(f *workspaces) {
	parent := f.filled("16Mi")
	a, b := f.forkWith(parent, "a"), f.forkWith(parent, "b")
	f.promote(a, parent, dryRun)
	f.expectChanged(parent, v1alpha1.ReasonDryRun)
	f.expectPromotion(a, parent, completed)
	f.undo(parent)
	f.expectPromotion(b, parent, completed)
	f.undo(parent)
	f.expectPromotion(a, parent, completed)
	f.expectPromotion(b, parent, parentChanged, "a")
	f.saveFiles(a, "a", "more")
	f.expectPromotion(a, parent, completed)

	f.saveFiles(parent, "file") // as at the fork, but it is an edit of what the promotion has brought
	f.promote(a, parent, dryRun)
	f.expectChanged(parent, parentChanged, "a", "more")
	f.promote(a, parent, forced)
	f.expectChanged(parent, completed, "a", "more")
}

func laterForkStartsAgain(f *workspaces) {
	parent := f.filled("16Mi")
	start := f.head(parent).Newest()
	first := f.forkWith(parent, "a")
	f.expectPromotion(first, parent, completed)
	f.deleteTemporary(first)
	second := &v1alpha1.Workspace{}
	second.Namespace, second.Name, second.Spec.Access = first.Namespace, first.Name, first.Spec.Access
	forkOf(parent, start)(&second.Spec)
	f.must(f.api.Create(f.Context(), second))
	f.sync(second)
	f.saveFiles(second, "b")
	f.expectPromotion(second, parent, parentChanged, "a")
}

func forkOfOlderCheckpoint(f *workspaces) {
	parent, older, _ := f.withHistory()
	fork := f.filled("", forkOf(parent, older))
	f.expectPromotion(fork, parent, parentChanged, "new", "old")
	f.rewind(parent, older)
	f.expectRewind(parent, completed, "")
	f.expectPromotion(fork, parent, completed)
}

func promotionsBetweenForks(f *workspaces) {
	parent := f.filled("16Mi")
	a, b := f.forkWith(parent, "a"), f.forkWith(parent, "b")
	f.expectPromotion(a, b, parentChanged, "b")
	f.expectPromotion(a, f.fork(parent), completed)

	child, twin := f.forkWith(a, "a", "child"), f.forkWith(a, "a")
	f.expectPromotion(twin, child, parentChanged, "child")
	f.expectPromotion(a, child, parentChanged, "child")
	f.expectPromotion(child, twin, completed)
	f.saveFiles(a, "a", "later")
	f.keepOnlyNewest(a) // the child has a copy of its origin's checkpoint
	f.expectPromotion(child, a, parentChanged, "later")
	f.saveFiles(a, "a")
	f.expectPromotion(child, a, completed)
	f.expectPromotion(child, parent, completed)
}

// keepOnlyNewest removes the unpinned checkpoints as a prune does.
func (f *workspaces) keepOnlyNewest(w *v1alpha1.Workspace) {
	f.Helper()
	_, err := f.store.SeriesOf(w).Update(f.Context(), func(r *records.Record) error {
		r.Checkpoints = r.Only(append(r.Pinned(), r.Newest()))
		return nil
	})
	f.must(err)
}

func lostComparisonRefuses(f *workspaces) {
	parent := f.filled("16Mi")
	fork := f.forkWith(parent, "a")
	f.expectPromotion(fork, parent, completed)
	f.saveFiles(parent, "file", "a", "mine")
	f.keepOnlyNewest(parent)
	f.expectPromotion(fork, parent, parentChanged, "a", "mine")

	child := f.forkWith(fork, "a", "child")
	f.drop(child, 0)
	f.expectDrop(child, completed, "")
	f.expectPromotion(child, fork, v1alpha1.ReasonRewindFailed, "./")
	f.promote(child, fork, forced)
	f.expectChanged(fork, completed, "./")

	f.saveFiles(parent, "damaged")
	packs := f.head(parent).Packs
	f.must(os.Remove(filepath.Join(f.volume.Root, f.store.SeriesOf(parent).Packs().Path, packs[len(packs)-1].Name)))
	f.expectPromotion(child, parent, v1alpha1.ReasonRewindFailed, "./")
}

func failedComparisonNamesNoFile(f *workspaces) {
	parent := f.filled("16Mi")
	fork := f.forkWith(parent, "a")
	files := map[string]string{".git/refs/heads/private": checkpointstest.Incompressible(100_000)}
	head, err := checkpointstest.Save(f.Context(), f.store.SeriesOf(parent), files)
	f.must(err)
	damaged := head.Packs[len(head.Packs)-1]
	file, err := os.OpenFile(filepath.Join(f.volume.Root, f.store.SeriesOf(parent).Packs().Path, damaged.Name), os.O_WRONLY, 0)
	f.must(err)
	defer file.Close()
	_, err = file.WriteAt([]byte("damage"), 1000)
	f.must(err)
	f.expectPromotion(fork, parent, v1alpha1.ReasonRewindFailed, "./")
	if message := parent.Status.Rewind.Message; strings.Contains(message, "private") {
		f.Errorf("the message is %q", message)
	}
}

func ignoredAndRootAreReported(f *workspaces) {
	parent := f.filled("16Mi")
	fork := f.forkWith(parent, "a")
	f.saveFiles(parent, "file", ".git/index")
	f.expectPromotion(fork, parent, completed)
	if ignored := f.head(parent).Rewind.Overwritten.Ignored.First; !slices.Equal(ignored, []string{".git/"}) || parent.Status.Rewind.Ignored != 1 {
		f.Errorf("the ignored paths are %q, and the status counts %d", ignored, parent.Status.Rewind.Ignored)
	}

	saveImage := func(names ...string) {
		f.saveFiles(parent, names...)
		_, err := f.store.SeriesOf(parent).Update(f.Context(), func(r *records.Record) error {
			r.Base = grant.Base{Kind: grant.KindImage, Source: "example.org/image"}
			r.WorkingDir = "/app"
			return nil
		})
		f.must(err)
	}
	saveImage("file", "a", "log", "app/main")
	f.expectPromotion(fork, parent, parentChanged, "app/", "app/main", "log")
	parent.Status.Target = rootfs.Target
	f.must(f.api.Status().Update(f.Context(), parent))
	f.expectPromotion(fork, parent, parentChanged, "app/main")
	saveImage("file", "a", "log")
	f.expectPromotion(fork, parent, completed)
}

// randomPromotions compares the controller with a model, in which each state of the parent remembers what each fork knows.
func randomPromotions(f *workspaces) {
	type state struct {
		checkpoint records.Checkpoint
		content    string
		known      [2]string
	}
	parent := f.filled("16Mi")
	forks := [2]*v1alpha1.Workspace{f.forkWith(parent, "a"), f.forkWith(parent, "b")}
	contents := []string{"a", "b", "file", "mine"}
	present := state{f.head(parent).Newest(), "file", [2]string{"file", "file"}}
	history := []state{present}
	random := rand.New(rand.NewPCG(4, 0))
	for range 30 {
		switch i := random.IntN(2); random.IntN(4) {
		case 0:
			present.content = contents[random.IntN(len(contents))]
			f.saveFiles(parent, "file", present.content)
		case 1:
			present = history[random.IntN(len(history))]
			f.rewind(parent, present.checkpoint)
			f.expectRewind(parent, completed, "")
		default:
			if f.promote(forks[i], parent); present.content != present.known[i] {
				f.expectRewind(parent, parentChanged, "")
				f.promote(forks[i], parent, forced)
			}
			f.expectRewind(parent, completed, "")
			present.content, present.known[i] = contents[i], contents[i]
		}
		present.checkpoint = f.head(parent).Newest()
		history = append(history, present)
	}
}
