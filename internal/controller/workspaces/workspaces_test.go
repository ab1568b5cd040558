package workspaces

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const (
	available = v1alpha1.ReasonAvailable
	mounted   = v1alpha1.ReasonMounted
	saved     = v1alpha1.ConditionSaved
	ready     = v1alpha1.ConditionReady
)

// workspaces is a fixture with a ready Node, whose agent the test plays. Its user is that Node's name.
type workspaces struct {
	*fixture
	node   *corev1.Node
	user   v1alpha1.Access
	agent  *corev1.Pod
	poller *poller
	result ctrl.Result // of the last reconcile
	// expiresIn is the delay of the expiry that the last reconcile has scheduled, or 0.
	expiresIn time.Duration
	// handedOver is the work that a reconcile has handed to historyWorker, or nil.
	handedOver reconcile.Func
}

func testWorkspaces(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"a deletion waits for the final save":                 deletionWaits,
		"the policy and the limit bound its size":             sizeIsCharged,
		"naming another repository raises no maxSize":         servedRepositoryLimitsSize,
		"growth is counted before the cache shows it":         growthRaces,
		"a growth stays charged if the status is not written": recordedGrowthStaysCharged,
		"a pack that cannot be deleted blocks no snapshot":    undeletablePackBlocksNothing,
		"a lost node is taken over, and recovers":             nodeIsLost,
		"a deletion ends when the node is given up":           deletionWithoutNode,
		"only one that no node has opened is abandoned":       abandonRacesWithANode,
		"one that has lost its status is not abandoned":       abandonWithoutStatus,
		"a Git base is charged before it is stored":           gitBaseIsCharged,
		"the URL that has served a Git base counts":           gitURLCountsOnceServed,
		"a save is requested":                                 saveIsRequested,
		"only the writer's own report counts":                 foreignReports,
		"only a missing report makes it poll":                 pollsOnlyWithoutReport,
		"a node that was replaced is lost":                    nodeIsReplaced,
		"a check finds damage, and its repair":                damageIsFoundInTime,
		"a missing pack causes a check":                       missingPackIsChecked,
		"a snapshot is checked, and so is its origin":         snapshotIsChecked,
		"its snapshot is the base of another one":             snapshotIsMerged,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

func newWorkspaces(t *testing.T, api client.WithWatch) *workspaces {
	f := &workspaces{fixture: newFixture(t, api), node: &corev1.Node{ObjectMeta: metav1.ObjectMeta{GenerateName: "node-"}}}
	f.node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	f.must(api.Create(t.Context(), f.node))
	f.user.User = f.node.Name
	f.poller = newPoller(f.storageFor(inquiry.Dir), f.clock)
	t.Cleanup(f.poller.due.ShutDown)
	f.startAgent()
	return f
}

func (f *workspaces) createWorkspace(size string, changes ...func(*v1alpha1.WorkspaceSpec)) *v1alpha1.Workspace {
	f.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, GenerateName: "work-"}, Spec: v1alpha1.WorkspaceSpec{Access: f.user}}
	if size != "" {
		w.Spec.Size = new(resource.MustParse(size))
	}
	for _, change := range changes {
		change(&w.Spec)
	}
	f.must(f.api.Create(f.Context(), w))
	return w
}

func (f *workspaces) edit(w *v1alpha1.Workspace, change func(*v1alpha1.WorkspaceSpec)) {
	f.Helper()
	f.reload(w)
	change(&w.Spec)
	f.must(f.api.Update(f.Context(), w))
}

func (f *workspaces) resize(w *v1alpha1.Workspace, size string) {
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Size = new(resource.MustParse(size)) })
}

// startAgent creates a ready Pod for the node's agent.
func (f *workspaces) startAgent() {
	f.Helper()
	f.agent = &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, GenerateName: "agent-", Labels: labels.Set{"app": "agent"}}}
	f.agent.Spec = corev1.PodSpec{NodeName: f.node.Name, Containers: f.pod.Spec.Containers}
	f.must(f.api.Create(f.Context(), f.agent))
	f.agent.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	f.must(f.api.Status().Update(f.Context(), f.agent))
}

func (f *workspaces) workspaceReconciler() *reconciler {
	agents := agentPods{namespace: f.namespace, selector: labels.Set{"app": "agent"}.AsSelector(), reader: f.api}
	p := f.process()
	r := &reconciler{Catalog: p.Catalog, retention: p.orphans, agents: agents, poller: f.poller}
	f.expiresIn = 0
	r.scheduleExpiry = func(_ ctrl.Request, delay time.Duration) { f.expiresIn = delay }
	worker := historyWorker{r.Catalog}
	r.requestRewind = func(ctrl.Request) { f.handedOver = worker.rewind }
	r.requestDrop = func(ctrl.Request) { f.handedOver = worker.drop }
	return r
}

// sync reconciles until the workspace stops changing, and reports whether it exists.
func (f *workspaces) sync(w *v1alpha1.Workspace) bool {
	f.Helper()
	for {
		r, version := f.workspaceReconciler(), w.ResourceVersion
		var err error
		f.result, err = r.Reconcile(f.Context(), workers.RequestFor(w))
		f.must(err)
		_ = f.sweep() // the directories are checked instead
		if exists := f.reload(w); !exists || w.ResourceVersion == version {
			return exists
		}
	}
}

func (f *workspaces) expectCondition(w *v1alpha1.Workspace, kind, reason, text string) {
	f.Helper()
	f.sync(w)
	if c := meta.FindStatusCondition(w.Status.Conditions, kind); c == nil || c.Reason != reason || !strings.Contains(c.Message, text) {
		f.Fatalf("the status is %+v, want %s with %s and %q", w.Status, kind, reason, text)
	}
}

func (f *workspaces) expectEvents(reasons ...string) {
	f.Helper()
	var got []string
	for len(f.events.Events) > 0 {
		got = append(got, strings.Fields(<-f.events.Events)[1])
	}
	if !slices.Equal(got, reasons) {
		f.Errorf("the Events are %q, want %q", got, reasons)
	}
}

// backUp prepares a workspace and copies its directory. The result restores that copy.
func (f *workspaces) backUp(w *v1alpha1.Workspace) (restore func()) {
	f.Helper()
	f.sync(w)
	backup := f.TempDir()
	f.must(os.CopyFS(backup, os.DirFS(f.dir(w))))
	return func() {
		f.must(os.RemoveAll(f.dir(w)))
		f.must(os.CopyFS(f.dir(w), os.DirFS(backup)))
	}
}

func (f *workspaces) head(o client.Object) records.Record {
	f.Helper()
	head, err := f.store.SeriesOf(o).Head(f.Context())
	f.must(err)
	return head
}

func (f *workspaces) release(w *v1alpha1.Workspace, writer string) {
	f.Helper()
	f.must(f.store.SeriesOf(w).Release(f.Context(), writer))
}

// open prepares a workspace, grants it to the Pod, and opens it as the writer id.
func (f *workspaces) open(w *v1alpha1.Workspace, id string) {
	f.Helper()
	f.sync(w)
	entry := v1alpha1.Mount{Target: "work"}.Resume(w)
	f.grant(entry)
	head := f.head(w)
	if !head.Open(records.Writer{ID: id, Node: f.node.Name, Pod: f.pod.Name, PodUID: string(f.pod.UID)}, entry.Takeover) {
		f.Fatalf("%+v has the workspace, and the entry is %+v", head.Writer, entry)
	}
	head.Base = entry.Base()
	_, err := f.store.SeriesOf(w).Commit(f.Context(), head)
	f.must(err)
	f.reportOn(w, id, grant.WorkspaceReport{})
}

// save stores a directory that has one file.
func (f *workspaces) save(series records.Series, file string, size int) {
	f.Helper()
	_, err := checkpointstest.Save(f.Context(), series, map[string]string{file: checkpointstest.Incompressible(size)})
	f.must(err)
}

func (f *workspaces) revoke() { f.annotate(names.Mounts, "") }

// reportOn acts as the agent of the writer id.
func (f *workspaces) reportOn(w *v1alpha1.Workspace, id string, report grant.WorkspaceReport) {
	f.Helper()
	report.Workspace = w.Ref()
	report.Requested.UID = string(w.UID)
	f.annotate(names.WorkspaceReports, *grant.WorkspaceReports{id: report}.Encode())
}

func (f *workspaces) saveRequests() grant.SaveRequests {
	return grant.DecodeSaveRequests(f.pod.Annotations[names.SaveRequests])
}

func (f *workspaces) limit(stored string) {
	p := policy.Default()
	p.Name, p.Spec.Limits = f.node.Name, &v1alpha1.Totals{Stored: new(resource.MustParse(stored))}
	p.Spec.Allow = []v1alpha1.Rule{{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: new(resource.MustParse("80Mi"))}}}
	f.must(f.api.Create(f.Context(), p))
	f.user.Policy = p.Name
}

func (f *workspaces) snapshotOf(w *v1alpha1.Workspace, recovered string) *v1alpha1.MountSnapshot {
	return f.create(v1alpha1.MountSnapshotSpec{Access: f.user, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name, Recovered: recovered}})
}

// expectFiles waits for a snapshot, and checks the names in its file.
func (f *workspaces) expectFiles(s *v1alpha1.MountSnapshot, want ...string) {
	f.Helper()
	f.expect(s, v1alpha1.ReasonStored, "")
	opened, err := checkpoints.Open(f.Context(), checkpoints.Ref{Series: f.store.SeriesOf(s)})
	f.must(err)
	defer opened.Close()
	var got []string
	files, err := view.Open(f.Context(), opened.Content)
	f.must(err)
	_, err = diff.Changes(f.Context(), files.Base(), files, diff.Everything, func(c view.Change) error { got = append(got, c.Path); return nil })
	f.must(err)
	isDescribed := s.Status.TotalBytes == pack.TotalSize(opened.Head.Packs) && s.Status.Base.Empty != nil && s.Status.CopySize != nil
	if !slices.Equal(got, want) || !isDescribed {
		f.Errorf("the snapshot has %q, want %q: %+v", got, want, s.Status)
	}
}

func deletionWaits(f *workspaces) {
	w := f.createWorkspace("")
	if f.expectCondition(w, ready, available, ""); w.Status.Size.String() != "4Gi" || w.Status.Base.Summary != "empty" || len(w.Finalizers) > 0 {
		f.Fatalf("a new workspace is %+v", w)
	}
	f.open(w, "a")
	f.save(f.store.SeriesOf(w), "file", 1)
	f.expectCondition(w, ready, mounted, f.pod.Name)
	if s := w.Status; s.PodName != f.pod.Name || s.NodeName != f.node.Name || s.Used.String() != "3Mi" || s.SavedAt == nil || !meta.IsStatusConditionTrue(s.Conditions, saved) {
		f.Errorf("the status is %+v", s)
	}
	if want := (v1alpha1.Inodes{Used: 30, Total: 4096, Summary: "1%"}); w.Status.Inodes != want {
		f.Errorf("the inodes are %+v", w.Status.Inodes)
	}
	f.must(f.api.Delete(f.Context(), w))
	f.expectCondition(w, ready, v1alpha1.ReasonTerminating, f.node.Name)
	f.deletePod(0)
	f.expectCondition(w, saved, waiting, "to store its changes")
	f.release(w, "a")
	if f.sync(w) {
		f.Errorf("the deletion is incomplete: %+v", w)
	}
	f.must(f.sweep(w))
	f.clock.Step(retentionTime)
	if f.must(f.sweep()); f.hasDir(w) || f.head(w).KeepTombstone {
		f.Errorf("something is left of %+v", w)
	}
	f.expectEvents()
	if log := f.audit.String(); strings.Count(log, "workspace="+w.Ref()) != 3 || !strings.Contains(log, "prepare-workspace") || !strings.Contains(log, "retain-data") || !strings.Contains(log, "purge-data") {
		f.Errorf("the audit log is %s", log)
	}
}

func sizeIsCharged(f *workspaces) {
	f.limit("700Mi")
	image := f.createWorkspace("16Mi", func(s *v1alpha1.WorkspaceSpec) { s.Image = &v1alpha1.ImageSource{Reference: "a"} })
	f.expectCondition(image, ready, v1alpha1.ReasonPolicyDenied, "the image source")
	first, second := f.createWorkspace("60Mi"), f.createWorkspace("")
	f.expectCondition(first, ready, available, "")
	if f.expectCondition(second, ready, v1alpha1.ReasonLimitExceeded, "needs 560Mi"); second.Prepared() || f.hasDir(second) || f.hasDir(image) {
		f.Errorf("a refused workspace is prepared: %+v", second.Status)
	}
	f.resize(second, "20Mi")
	f.expectCondition(second, ready, available, "")
	for size, reason := range map[string]string{"41Mi": v1alpha1.ReasonLimitExceeded, "81Mi": v1alpha1.ReasonPolicyDenied} {
		f.resize(second, size)
		if f.expectCondition(second, ready, reason, ""); second.Status.Size.String() != "20Mi" {
			f.Errorf("it has grown to %s", second.Status.Size)
		}
	}
	f.resize(second, "20Mi")
	f.save(f.store.SeriesOf(first), "file", 1)
	s := f.snapshotOf(first, "")
	f.stall(s)
	f.resize(second, "40Mi")
	f.expectCondition(second, ready, waiting, "another snapshot")
	f.must(f.api.Delete(f.Context(), s))
	f.sync(first)
	if f.expectCondition(second, ready, available, ""); second.Status.Size.String() != "40Mi" {
		f.Errorf("its size is %s", second.Status.Size)
	}
}

func growthRaces(f *workspaces) {
	f.limit("700Mi")
	first, second := f.createWorkspace("16Mi"), f.createWorkspace("16Mi")
	f.sync(first)
	f.sync(second)
	r := f.workspaceReconciler() // its informers see none of what follows
	for _, w := range []*v1alpha1.Workspace{first, second} {
		f.resize(w, "80Mi")
		_, err := r.Reconcile(f.Context(), ctrl.Request{NamespacedName: client.ObjectKeyFromObject(w)})
		f.must(err)
		f.reload(w)
	}
	if first.StoredBytes()+second.StoredBytes() != 7*96<<20 {
		f.Errorf("the sizes are %s and %s", first.Status.Size, second.Status.Size)
	}
}

func nodeIsLost(f *workspaces) {
	w := f.createWorkspace("")
	f.open(w, "a")
	f.save(f.store.SeriesOf(w), "early", 1)
	f.node.Spec.Taints = []corev1.Taint{{Key: corev1.TaintNodeOutOfService, Effect: corev1.TaintEffectNoExecute}}
	f.must(f.api.Update(f.Context(), f.node))
	f.sync(w)
	s := f.snapshotOf(w, "")
	f.expect(s, v1alpha1.ReasonStored, "without any later changes")
	f.open(w, "b")
	f.node.Spec.Taints = nil
	f.must(f.api.Update(f.Context(), f.node))
	f.expectCondition(w, v1alpha1.ConditionChangesLost, v1alpha1.ReasonChangesLost, "(writer a)")
	f.expectEvents(v1alpha1.ReasonChangesLost)
	f.expect(f.snapshotOf(w, "a"), notKept, "no such save")
	seen := f.expectPoll(w, expectsRecovery)
	for _, writer := range []string{"a", "x", "y", "z"} {
		f.save(f.store.SeriesOf(w).Recovered(writer), "late", 1)
	}
	if !f.poller.hasChanged(f.Context(), seen) {
		f.Error("the recovered changes of a Pod that is gone go unnoticed")
	}
	f.expectFiles(f.snapshotOf(w, "a"), "late")

	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Takeover = "b" })
	if f.expectCondition(w, ready, v1alpha1.ReasonLimitExceeded, "spec.discard"); w.Status.Takeover != "" || w.StoredBytes() <= 3*4<<30 {
		f.Errorf("the status is %+v", w.Status)
	}
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.AcceptLoss = []string{"a"} })
	if f.sync(w); len(w.Status.Recovered) != 4 || len(w.Status.Conditions) != 2 {
		f.Errorf("after the loss was accepted, the status is %+v", w.Status)
	}
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Discard = []string{"a"} })
	f.expectCondition(w, ready, mounted, "")
	recovered, err := f.store.SeriesOf(w).RecoveredWriters(f.Context())
	f.must(err)
	if s := w.Status; s.Takeover != "b" || len(s.Recovered) != 3 || len(s.Conditions) != 2 || slices.Contains(recovered, "a") {
		f.Errorf("after the discard, the status is %+v", s)
	}
	f.expectAudited(1, "action=discard", "workspace="+w.Ref(), "copy=a", "user="+f.user.User)
}

func deletionWithoutNode(f *workspaces) {
	first, second := f.createWorkspace(""), f.createWorkspace("")
	for i, giveUp := range []func(){
		func() { f.edit(first, func(s *v1alpha1.WorkspaceSpec) { s.Takeover = "a" }) },
		func() { f.must(f.api.Delete(f.Context(), f.node)) },
	} {
		w := []*v1alpha1.Workspace{first, second}[i]
		f.open(w, "a")
		f.sync(w)
		f.must(f.api.Delete(f.Context(), w))
		f.expectCondition(w, ready, v1alpha1.ReasonTerminating, "")
		if giveUp(); f.sync(w) {
			f.Errorf("the deletion is incomplete: %+v", w)
		}
		f.must(f.sweep(w))
		f.clock.Step(retentionTime)
		f.must(f.sweep())
		f.clock.Step(retentionTime)
		if f.must(f.sweep()); f.hasDir(w) || !f.head(w).Purged {
			f.Errorf("the node would keep its changes for ever: %+v", f.head(w))
		}
	}
}

func snapshotIsMerged(f *workspaces) {
	f.limit("225Mi")
	w := f.createWorkspace("16Mi")
	s := f.snapshotOf(w, "")
	f.expect(s, waiting, "not ready yet")
	f.open(w, "a")
	f.revoke()
	f.save(f.store.SeriesOf(w), "first", 1)
	f.expect(s, waiting, "waiting for the node")
	derived := f.createWorkspace("", func(spec *v1alpha1.WorkspaceSpec) { spec.Snapshot = &v1alpha1.SnapshotSource{Name: s.Name} })
	f.expectCondition(derived, ready, v1alpha1.ReasonSnapshotNotReady, "")
	f.release(w, "a")
	f.expectFiles(s, "first")

	owner := f.user
	f.user.User = "another"
	f.expect(f.snapshotOf(w, ""), v1alpha1.ReasonPolicyDenied, "of another user")
	stolen := f.createWorkspace("", func(spec *v1alpha1.WorkspaceSpec) { spec.Snapshot = derived.Spec.Snapshot })
	f.expectCondition(stolen, ready, v1alpha1.ReasonPolicyDenied, "with the snapshot")
	f.user = owner

	f.open(derived, "b")
	f.must(f.api.Delete(f.Context(), s))
	f.must(f.sweep(s))
	f.clock.Step(retentionTime)
	f.save(f.store.SeriesOf(derived), "second", 600<<10)
	f.release(derived, "b")
	if f.sync(derived); f.hasDir(s) || derived.Status.Snapshot.Ref != s.ContentRef() || derived.StoredBytes() != 7*16<<20+s.StoredBytes() {
		f.Fatalf("the derived workspace has %+v", derived.Status)
	}
	f.expectFiles(f.snapshotOf(derived, ""), "first", "second")
	tooLarge := f.snapshotOf(derived, "")
	f.expect(tooLarge, v1alpha1.ReasonLimitExceeded, "does not fit")
	f.expectNothingLeft(tooLarge)

	f.must(os.Truncate(filepath.Join(f.dir(w), "packs", f.head(w).Packs[0].Name), 10))
	f.expect(f.snapshotOf(w, ""), failed, "damaged")
}
