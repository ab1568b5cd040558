package bench

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/loopdevices"
)

const (
	// The first half of each file is random. The store compresses the rest to almost nothing.
	forkFileBytes = 28_000
	parentSize    = 256 << 20
	editedFile    = "0/0"
	// largeSnapshots is how many snapshots Ada requests at once, while Bob's calls are measured.
	largeSnapshots = 4
	forksPerPod    = 5
)

// forksScale is how much is measured of forks.
type forksScale struct {
	files, rounds int
	further       int // forks per round
	burst         int // forks, a multiple of forkNodes times forksPerPod
}

func newForksScale() forksScale {
	if testing.Short() {
		return forksScale{files: 300, rounds: 1, further: 2, burst: 20}
	}
	return forksScale{files: 6000, rounds: 3, further: 4, burst: 200}
}

// forksResult is what forks cost.
type forksResult struct {
	scale                     forksScale
	storedBytes               int64
	firstFork, resume         callCost
	furtherFork, newWorkspace callCost
	diff, promotion           callCost
	alone, beside             neighbourTimes
	large                     samples // of all of Ada's calls together
	burst                     callCost
	// These are the most of any node during the burst.
	nodeDownloaded, nodeUnpacks int64
	took                        time.Duration
}

// neighbourTimes are those of Bob's calls for a workspace with one file.
type neighbourTimes struct{ fork, snapshot samples }

// BenchmarkForks measures forks, diffs and promotions through the real controllers, and replaces only that section. With
// -short it uses small sizes, to check the benchmark itself.
func BenchmarkForks(b *testing.B) {
	var devices []string
	loopdevices.RemoveAfter(b, &devices)
	w := newForksWorld(b)
	began := time.Now()
	out := forksResult{scale: w.scale}
	bobs := w.mustMount(w.newSandbox(w.nodes[0]), "bob", "bob", emptyTemplate())
	for round := range w.scale.rounds {
		parent, saved := w.newParent()
		out.storedBytes = saved.AddedBytes
		forking, resuming := w.nodes[1+round%2], w.nodes[2-round%2]
		winner := w.measureForks(&out, saved, forking)
		w.measurePromotion(&out, parent, winner)
		w.unmount(parent, winner)

		next := w.newSandbox(resuming)
		w.measure(&out.resume, func() { parent = w.mustMount(next, "ada", parent.name, v1alpha1.WorkspaceTemplate{}) })
		w.unmount(parent)
		w.measureNeighbour(&out, saved, bobs, w.nodes[3])
	}
	w.unmount(bobs)
	w.measureBurst(&out, &devices)
	out.took = time.Since(began)
	publish(b, forksPart(out))
}

func emptyTemplate() v1alpha1.WorkspaceTemplate {
	return v1alpha1.WorkspaceTemplate{Size: resource.NewQuantity(parentSize, resource.BinarySI)}
}

func forkTemplate(of client.Checkpoint) v1alpha1.WorkspaceTemplate {
	return v1alpha1.WorkspaceTemplate{Fork: &v1alpha1.ForkSource{Workspace: of.Workspace, Checkpoint: of.Number, Digest: of.Digest}}
}

// newParent fills and saves a new workspace of Ada's on the first node.
func (w *forksWorld) newParent() (mounted, client.Checkpoint) {
	w.b.Helper()
	parent := w.mustMount(w.newSandbox(w.nodes[0]), "ada", w.newName("parent"), emptyTemplate())
	content := bytes.Repeat([]byte("text\n"), forkFileBytes/5)
	for i := range w.scale.files {
		dir := filepath.Join(parent.dir, fmt.Sprint(i/20))
		must(w.b, os.MkdirAll(dir, 0o755))
		_, _ = rand.Read(content[:forkFileBytes/2]) // never fails
		must(w.b, os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), content, 0o644))
	}
	return parent, w.save(parent)
}

// measureForks returns the first fork, which stays mounted.
func (w *forksWorld) measureForks(out *forksResult, of client.Checkpoint, on forkNode) mounted {
	w.b.Helper()
	create := func(cost *callCost, template v1alpha1.WorkspaceTemplate) (m mounted) {
		in := w.newSandbox(on)
		w.measure(cost, func() { m = w.mustMount(in, "ada", w.newName("attempt"), template) })
		return m
	}
	first := create(&out.firstFork, forkTemplate(of))
	for range w.scale.further {
		w.unmount(create(&out.furtherFork, forkTemplate(of)))
		w.unmount(create(&out.newWorkspace, emptyTemplate()))
	}
	return first
}

// measurePromotion changes a line before the diff and another before the promotion, so that each includes a save.
func (w *forksWorld) measurePromotion(out *forksResult, parent, winner mounted) {
	w.b.Helper()
	tools := w.nodes[0].copiesWorld
	tools.appendLine(filepath.Join(winner.dir, editedFile))
	export := client.Export{API: w.api, Namespace: namespace, Spec: v1alpha1.MountExportSpec{Access: v1alpha1.Access{User: "ada"}, WorkspaceName: winner.name}}
	w.measure(&out.diff, func() {
		w.save(winner)
		w.call(func(ctx context.Context) error {
			diff, err := export.Diff(ctx)
			if err == nil && len(diff.Changes) != 1 {
				return fmt.Errorf("the diff has %d changes", len(diff.Changes))
			}
			return err
		})
	})
	tools.appendLine(filepath.Join(winner.dir, editedFile))
	w.measure(&out.promotion, func() {
		w.call(func(ctx context.Context) error {
			_, err := w.workspaces.Promote(ctx, w.save(winner), parent.name, nil)
			return err
		})
	})
	tools.command("diff", "--recursive", winner.dir, parent.dir)
}

// measureNeighbour times Bob's calls alone, and while Ada forks on the same node and takes snapshots. That node has
// unpacked none of their checkpoints.
func (w *forksWorld) measureNeighbour(out *forksResult, large client.Checkpoint, bobs mounted, on forkNode) {
	w.b.Helper()
	measureBob := func(times *neighbourTimes, startOthers func()) {
		must(w.b, os.WriteFile(filepath.Join(bobs.dir, "file"), []byte(rand.Text()), 0o644))
		small, in := w.save(bobs), w.newSandbox(on)
		w.resetCounts()
		startOthers()
		var fork mounted
		times.fork = append(times.fork, timeOf(func() { fork = w.mustMount(in, "bob", w.newName("small"), forkTemplate(small)) }))
		times.snapshot = append(times.snapshot, timeOf(func() { must(w.b, w.snapshot("bob", small)) }))
		w.unmount(fork)
	}
	measureBob(&out.alone, func() {})

	var adasCalls errgroup.Group
	var adasFork mounted
	adasSandbox, adaTook := w.newSandbox(on), make(chan time.Duration, 1)
	measureBob(&out.beside, func() {
		unpacks := on.agent.unpacks.Load()
		adasCalls.Go(func() (err error) {
			adasFork, err = w.mount(adasSandbox, "ada", w.newName("large"), forkTemplate(large))
			return err
		})
		for range largeSnapshots {
			adasCalls.Go(func() error { return w.snapshot("ada", large) })
		}
		go func() { adaTook <- timeOf(func() { _ = adasCalls.Wait() }) }() // the error is checked below
		await.Until(w.b, "the node to start unpacking Ada's checkpoint", func() bool { return on.agent.unpacks.Load() > unpacks })
	})
	must(w.b, adasCalls.Wait())
	out.large = append(out.large, <-adaTook)
	w.unmount(adasFork)
}

// measureBurst requests all forks of a new checkpoint at once. They have the smallest size, so that they fit on one disk.
// It adds their loop devices to devices.
func (w *forksWorld) measureBurst(out *forksResult, devices *[]string) {
	w.b.Helper()
	parent, saved := w.newParent()
	template := forkTemplate(saved)
	template.Size = resource.NewQuantity(grant.MinSize, resource.BinarySI)
	sandboxes := make([]sandbox, w.scale.burst/forksPerPod)
	for i := range sandboxes {
		sandboxes[i] = w.newSandbox(w.nodes[i%forkNodes])
	}
	for _, n := range w.nodes {
		n.agent.unpacks.Store(0)
	}
	forks := make([]mounted, w.scale.burst)
	var err error
	w.measure(&out.burst, func() {
		var all errgroup.Group
		for i := range forks {
			all.Go(func() (err error) {
				forks[i], err = w.mount(sandboxes[i%len(sandboxes)], "ada", w.newName("burst"), template)
				return err
			})
		}
		err = all.Wait()
	})
	for _, in := range sandboxes {
		*devices = append(*devices, loopdevices.Of(string(in.UID))...)
	}
	must(w.b, err)
	for _, n := range w.nodes {
		out.nodeDownloaded = max(out.nodeDownloaded, n.front.Counts().Downloaded)
		out.nodeUnpacks = max(out.nodeUnpacks, n.agent.unpacks.Load())
	}
	for _, fork := range forks {
		w.nodes[0].command("cmp", filepath.Join(parent.dir, editedFile), filepath.Join(fork.dir, editedFile))
	}
	w.unmount(append(forks, parent)...)
}
