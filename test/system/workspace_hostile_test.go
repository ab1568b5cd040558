package system_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	mounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/storecmd"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/soak"
	"github.com/datalayer/node-mounts/test/textlog"
)

// agentDescriptors is the agent's RLIMIT_NOFILE. It is far below the depth of a path that Linux accepts.
const agentDescriptors = 256

// sharedNode is a node and a namespace in which Eve attacks while Ada works.
type sharedNode struct {
	ada           *workspaceWorld
	adaStoreID    string
	store         string
	controllerLog *textlog.Log
}

// hostileTreesHarmNoOtherUser takes each of hostileTrees through the life of a workspace.
func hostileTreesHarmNoOtherUser(t *testing.T, c *cluster, api client.Client) {
	repositories, server := t.TempDir(), &gitserver.HTTPS{}
	server.Start(t, repositories)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(ca, server.CA(), 0o644))
	s := newSharedNode(t, c, api, agenttest.Git(server.Address(), ca))

	for _, tree := range hostileTrees() {
		t.Run(tree.name, func(t *testing.T) {
			repo := gitserver.NewRepository(t, repositories, tree.name+".git")
			s.attack(t, tree, &v1alpha1.GitSource{URL: server.URL(repo.Name), Commit: repo.CommitFiles("main", tree.base)})
		})
	}
	t.Run("a promotion drops no unsaved edit", s.promotionKeepsUnsavedEdit)
	s.ada.end()
	// The agent recovers from some errors, by which time they may have hit another user.
	if strings.Contains(s.ada.n.agent.Log(), unix.EMFILE.Error()) {
		t.Error("the agent has run out of descriptors")
	}
}

func newSharedNode(t *testing.T, c *cluster, api client.Client, git agenttest.Configure) *sharedNode {
	w := newNodeWithPod(t, c, api)
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID), config: []agenttest.Configure{git}})
	s := &sharedNode{ada: w, store: filepath.Join(w.n.SharedVolume, storedir.Root)}
	must(t, os.MkdirAll(s.store, 0o700))
	port := ports.Reserve(t)
	s.controllerLog = w.startControllers(c, sharesNodes, "--root="+s.store, "--exports-service=default/workspaces", "--exports-listen=127.0.0.1:"+port)
	c.server.AddService(t, "workspaces", "exports", port)
	own := &v1alpha1.MountPolicy{}
	own.Name = w.n.name
	own.Spec.Allow = []v1alpha1.Rule{
		{Empty: &v1alpha1.EmptySource{}},
		{Git: &v1alpha1.GitRule{URL: "**"}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: quantity("2Gi")}},
	}
	must(t, api.Create(t.Context(), own))
	w.mountAs("ada", "work", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	s.adaStoreID = w.workspace.Status.StoreID

	// Go raises the limit when a process starts, so this must follow the first mount.
	var limit unix.Rlimit
	must(t, unix.Prlimit(w.n.agent.PID, unix.RLIMIT_NOFILE, nil, &limit))
	limit.Cur = agentDescriptors
	must(t, unix.Prlimit(w.n.agent.PID, unix.RLIMIT_NOFILE, &limit, nil))
	return s
}

func (s *sharedNode) attack(t *testing.T, tree hostileTree, base *v1alpha1.GitSource) {
	template := v1alpha1.WorkspaceTemplate{Git: base, Size: quantity(soak.Size("32Mi", "2Gi"))}
	eve := s.newSandbox(t, tree.name, template)
	eve.write("w/harmless")
	harmless := eve.checkpoint()
	samples := eve.plant(tree, "tree")

	var hostile int64
	s.whileAdaWorks(t, "save", func() { hostile = eve.checkpoint() })
	s.whileAdaWorks(t, "diff", func() { eve.readChanges(tree.filter, samples[0]) })
	if tree.filter == filterTakesMinutes {
		s.cancelDiffs(eve)
	}
	s.whileAdaWorks(t, "extract", func() { mustContain(t, s.extract(eve), samples) })
	s.whileAdaWorks(t, "rewind", func() {
		eve.rewind(v1alpha1.RewindRequest{Checkpoint: harmless})
		eve.mustFind("w/tree", false)
	})
	var fork *workspaceWorld
	s.whileAdaWorks(t, "fork", func() {
		source := &v1alpha1.ForkSource{Workspace: eve.workspace.Name, Checkpoint: hostile}
		fork = s.newSandbox(t, tree.name+"-fork", v1alpha1.WorkspaceTemplate{Fork: source})
		mustContain(t, fork.workdir(), samples)
		samples = append(samples, fork.plant(tree, "second")...)
	})
	s.whileAdaWorks(t, "promotion", func() {
		eve.rewind(eve.forced(v1alpha1.RewindRequest{Fork: fork.workspace.Name, Checkpoint: fork.checkpoint()}))
		mustContain(t, eve.workdir(), samples)
		fork.end()
	})
	s.whileAdaWorks(t, "restore", func() {
		eve.end()
		s.dropCaches(t)
		eve = s.newSandbox(t, tree.name, template)
		mustContain(t, eve.workdir(), samples)
		eve.end()
	})
}

// newSandbox mounts a workspace of Eve in a new Pod.
func (s *sharedNode) newSandbox(t *testing.T, workspace string, template v1alpha1.WorkspaceTemplate) *workspaceWorld {
	w := &workspaceWorld{cowPod: &cowPod{pod: s.ada.n.run(strings.ToLower(rand.Text())), t: t}, api: s.ada.api}
	w.patch(&corev1.Pod{ObjectMeta: w.meta(w.name)}, fmt.Sprintf(`{"metadata": {"labels": {%q: "true"}}}`, w.n.c.names.Label))
	w.mountAs("eve", workspace, template)
	return w
}

// whileAdaWorks runs a step of the attack. Ada saves and reads her workspace meanwhile: once, or in make soak until
// the step ends.
func (s *sharedNode) whileAdaWorks(t *testing.T, name string, step func()) {
	t.Log(name)
	running, stop := context.WithCancel(t.Context())
	result := make(chan error)
	go func() {
		err := s.ada.saveAndRead()
		for left := soak.Size(0, math.MaxInt); left > 0 && err == nil && running.Err() == nil; left-- {
			err = s.ada.saveAndRead()
		}
		result <- err
	}()
	defer func() {
		stop()
		if err := <-result; err != nil {
			t.Errorf("during Eve's %s, Ada got: %v", name, err)
		}
	}()
	step()
}

// cancelDiffs occupies both of Eve's streams with diffs, and cancels those. Her next read needs one of them to end.
func (s *sharedNode) cancelDiffs(eve *workspaceWorld) {
	const streamsPerUser = 2
	audited := func() int { return strings.Count(s.controllerLog.String(), `"content":"diff"`) }
	before := audited()
	ctx, cancel := context.WithCancel(eve.t.Context())
	defer cancel()
	results := make(chan error, streamsPerUser)
	for range streamsPerUser {
		go func() {
			_, err := eve.export().Diff(ctx)
			results <- err
		}()
	}
	await.Until(eve.t, "the diffs to start", func() bool { return audited() == before+streamsPerUser })
	must(eve.t, s.ada.saveAndRead())
	cancel()
	for range streamsPerUser {
		if err := <-results; !errors.Is(err, context.Canceled) {
			eve.t.Errorf("a diff has ended before it was cancelled, with %v", err)
		}
	}
	// The diffs would outlast this timeout.
	read, cancelRead := context.WithTimeout(eve.t.Context(), testTimeout/2)
	defer cancelRead()
	must(eve.t, eve.export().File(read, io.Discard, "harmless"))
}

// extract runs `node-mounts store extract`, and returns its output directory.
func (s *sharedNode) extract(w *workspaceWorld) string {
	output := w.t.TempDir()
	cmd := storecmd.Command(nil)
	cmd.SetArgs([]string{"extract", s.store, w.n.namespace + "/" + w.workspace.Name, output})
	cmd.SetOut(io.Discard)
	cmd.SetErr(io.Discard)
	must(w.t, cmd.ExecuteContext(w.t.Context()))
	return output
}

// dropCaches deletes what the node keeps of released workspaces, so that the next mount restores from the store.
func (s *sharedNode) dropCaches(t *testing.T) {
	root := filepath.Join(s.ada.n.Root, "cow")
	await.Until(t, "only Ada's copy to remain", func() bool {
		copies, err := os.ReadDir(filepath.Join(root, "copies"))
		return err == nil && len(copies) == 1
	})
	imagesAndPacks, err := filepath.Glob(filepath.Join(root, "saved/*/*"))
	must(t, err)
	for _, cached := range imagesAndPacks {
		if !strings.HasSuffix(cached, "."+s.adaStoreID) { // her saves add packs meanwhile
			must(t, os.RemoveAll(cached))
		}
	}
}

func (w *workspaceWorld) workdir() string { return filepath.Join(w.VolumePath(), "w") }

// mountAs mounts a user's workspace, under the policy that is named after the node.
func (w *workspaceWorld) mountAs(user, workspace string, template v1alpha1.WorkspaceTemplate) {
	w.workspace = &v1alpha1.Workspace{ObjectMeta: w.meta(workspace)}
	w.binding = &v1alpha1.MountBinding{ObjectMeta: w.meta(w.name)}
	w.binding.Spec.Access = v1alpha1.Access{User: user, Policy: w.n.name}
	w.binding.Spec.Pods.Name = w.name
	w.binding.Spec.Mounts = []v1alpha1.Mount{{Target: "w", Workspace: &v1alpha1.WorkspaceSource{Name: workspace, Template: &template}}}
	must(w.t, w.api.Create(w.t.Context(), w.binding))
	w.awaitMount()
}

// plant creates a tree in a new directory of the workspace, and returns the paths of its samples in the workspace.
func (w *workspaceWorld) plant(tree hostileTree, name string) (samples []string) {
	must(w.t, os.Mkdir(filepath.Join(w.workdir(), name), 0o755))
	dir, err := os.OpenRoot(filepath.Join(w.workdir(), name))
	must(w.t, err)
	defer dir.Close()
	for _, sample := range tree.create(w.t, dir) {
		samples = append(samples, name+"/"+sample)
	}
	return samples
}

func mustContain(t *testing.T, dir string, samples []string) {
	t.Helper()
	for _, sample := range samples {
		if content, err := os.ReadFile(filepath.Join(dir, sample)); string(content) != filepath.Base(sample) {
			t.Fatalf("%q contains %q: %v", sample, content, err)
		}
	}
}

// checkpoint saves the workspace, and returns the number of the checkpoint.
func (w *workspaceWorld) checkpoint() int64 {
	w.save()
	return w.workspace.Status.SaveRequestCheckpoint.Number
}

func (w *workspaceWorld) rewind(to v1alpha1.RewindRequest) {
	w.t.Helper()
	if result := w.tryRewind(to); result.Checkpoint.Number == 0 {
		w.t.Fatalf("the rewind has failed: %+v", result)
	}
}

// forced forces a promotion that is the workspace's next request.
func (w *workspaceWorld) forced(promotion v1alpha1.RewindRequest) v1alpha1.RewindRequest {
	promotion.ForceRequest = w.workspace.Spec.Rewind.Request + 1
	return promotion
}

func (w *workspaceWorld) tryRewind(to v1alpha1.RewindRequest) v1alpha1.RewindResult {
	w.t.Helper()
	before := w.workspace.DeepCopy()
	to.Request = before.Spec.Rewind.Request + 1
	w.workspace.Spec.Rewind = to
	must(w.t, w.api.Patch(w.t.Context(), w.workspace, client.MergeFrom(before)))
	w.awaitStatus("the rewind", func(s v1alpha1.WorkspaceStatus) bool { return s.Rewind.Request == to.Request })
	return w.workspace.Status.Rewind
}

func (w *workspaceWorld) export() mounts.Export {
	spec := v1alpha1.MountExportSpec{Access: w.binding.Spec.Access, WorkspaceName: w.workspace.Name}
	return mounts.Export{API: w.n.c.admin.CoreV1().RESTClient(), Namespace: w.n.namespace, Spec: spec}
}

// readChanges requests a diff, a patch and a tar. With hostile patterns, including the ignored files is the way out.
func (w *workspaceWorld) readChanges(filter filterOutcome, added string) {
	ctx, cancel := context.WithTimeout(w.t.Context(), testTimeout)
	defer cancel()
	export := w.export()
	if filter == filterIsRefused {
		if _, err := export.Diff(ctx); !strings.Contains(fmt.Sprint(err), "include the ignored files") {
			w.t.Fatalf("the diff was not refused: %v", err)
		}
	}
	export.Ignored = filter != filterSucceeds
	diff, err := export.Diff(ctx)
	must(w.t, err)
	if !slices.ContainsFunc(diff.Changes, func(c mounts.Change) bool { return c.Path == added || string(c.RawPath) == added }) {
		w.t.Errorf("none of %d changes is of %q", len(diff.Changes), added)
	}
	err = export.Patch(ctx, io.Discard)
	must(w.t, err)
	must(w.t, export.Tar(ctx, io.Discard, false))
	must(w.t, export.Archive(ctx, io.Discard, ""))
}

// saveAndRead changes a file, saves it, and reads it from the store. It may run outside the test's goroutine.
func (w *workspaceWorld) saveAndRead() error {
	ctx, cancel := context.WithTimeout(w.t.Context(), testTimeout)
	defer cancel()
	written := rand.Text()
	if err := os.WriteFile(filepath.Join(w.workdir(), "file"), []byte(written), 0o644); err != nil {
		return err
	}
	before := w.workspace.DeepCopy()
	w.workspace.Spec.SaveRequest++
	if err := w.api.Patch(ctx, w.workspace, client.MergeFrom(before)); err != nil {
		return err
	}
	err := await.Poll(ctx, "the save", func() error {
		err := w.api.Get(ctx, client.ObjectKeyFromObject(w.workspace), w.workspace)
		if err == nil && w.workspace.Status.SaveRequest != w.workspace.Spec.SaveRequest {
			return errors.New("it is pending")
		}
		return err
	})
	if err != nil {
		return err
	}
	if failure := w.workspace.Status.SaveRequestError; failure != "" {
		return errors.New(failure)
	}
	var read strings.Builder
	err = w.export().File(ctx, &read, "file")
	if err == nil && read.String() != written {
		return fmt.Errorf("the store contains %q instead of %q", &read, written)
	}
	return err
}
