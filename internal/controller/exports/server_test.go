package exports_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	ctrlclient "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/exports/exportstest"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

const namespace = "default"

type fixture struct {
	server exportstest.Server
	admin  ctrlclient.Client
	user   rest.Interface // has only the rights that a client needs
	audit  *os.File

	clientset kubernetes.Interface // the administrator's
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestThroughTheServiceProxy(t *testing.T) {
	api, scheme, f := apiserver.StartWithTunnel(t), runtime.NewScheme(), &fixture{}
	_, err := envtest.InstallCRDs(api.Admin, envtest.CRDInstallOptions{Paths: []string{"../../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	must(t, errors.Join(err, clientgoscheme.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)))
	api.Admin.QPS = -1
	f.admin, err = ctrlclient.New(api.Admin, ctrlclient.Options{Scheme: scheme})
	must(t, err)
	f.audit, err = os.Create(filepath.Join(t.TempDir(), "audit"))
	must(t, err)
	private := policy.Default() // shares nothing
	private.Spec.Allow = []v1alpha1.Rule{{Empty: &v1alpha1.EmptySource{}}, gitRule(repository, v1alpha1.CopyOnWriteRule{})}
	must(t, f.admin.Create(t.Context(), private))
	f.server = exportstest.Start(t, api, f.audit)
	_, config := api.User(t, "service",
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"services/proxy"}, ResourceNames: []string{exportstest.ProxyName}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{v1alpha1.GroupVersion.Group}, Resources: []string{"mountexports"}, Verbs: []string{"get", "create", "delete"}})
	config.QPS = -1
	f.clientset = api.Client(t)
	f.user = kubernetes.NewForConfigOrDie(config).CoreV1().RESTClient()

	t.Run("the accounts of one namespace leave streams for others", f.stalledNamespace)
	t.Run("a snapshot is listed and exported", f.snapshotIsExported)
	t.Run("a workspace has its last save", f.workspaceIsExported)
	t.Run("a workspace includes the work in its base snapshot", f.baseSnapshotIsExported)
	t.Run("any checkpoint is listed, read and compared", f.checkpointsAreRead)
	t.Run("a checkpoint that is not kept names the nearest", f.missingCheckpoints)
	t.Run("a transfer outlasts a prune, unless that drops its checkpoint", f.pruneDuringTransfer)
	t.Run("a workspace is read before its first save", f.unsavedIsRead)
	t.Run("a read reports that it needs a base that is not stored", f.unstoredBase)
	t.Run("a fork has its parent's files, and none of its history", f.forkIsRead)
	t.Run("the changes of a fork need no inherited data, whose damage names the parent", f.forkOfDamagedParent)
	t.Run("a fork of a fork never shows what its origin had replaced", f.forkOfForkIsRead)
	t.Run("a fork is compared with the checkpoints that it descends from", f.forkIsComparedWithAncestors)
	t.Run("a snapshot has no history", f.snapshotHasNoHistory)
	t.Run("exactly those who may mount a workspace read it", f.readersAreMounters)
	t.Run("a burst of reads succeeds", f.burstOfReads)
	t.Run("only reads of files wait for memory", f.readsWaitForMemory)
	t.Run("only those who may mount it read it", f.othersAreRefused)
	t.Run("a token is valid once, and only until it expires", f.tokensAreValidOnce)
	t.Run("stalled readers block only their own user", f.stalledReaders)
	t.Run("idle connections block no export", f.idleConnections)
	t.Run("damage before or during a transfer is an error", f.damageIsAnError)
	t.Run("unknown tokens cannot flood the API server", f.unknownTokens) // last, because it uses up the lookups
}

// series gives an object a store ID, and returns that directory.
func (f *fixture) series(o ctrlclient.Object, id *v1alpha1.StoreID) records.Series {
	*id = "id-" + o.GetName()
	return records.Series{Storage: storage.Local(f.server.Root), Dir: storedir.Dir(o.GetNamespace(), *id)}
}

func emptyBase() *v1alpha1.SnapshotBase {
	return &v1alpha1.SnapshotBase{Empty: &v1alpha1.EmptySource{}, Summary: "empty"}
}

// snapshot stores a snapshot of a user, and returns its export and its directory.
func (f *fixture) snapshot(t *testing.T, user string, files map[string]string) (client.Export, records.Series) {
	return f.snapshotIn(t, namespace, user, files)
}

func (f *fixture) snapshotIn(t *testing.T, namespace, user string, files map[string]string) (client.Export, records.Series) {
	s := &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: "s-"},
		Spec:       v1alpha1.MountSnapshotSpec{Access: v1alpha1.Access{User: user}, Workspace: &v1alpha1.WorkspaceRef{Name: "work"}},
	}
	must(t, f.admin.Create(t.Context(), s))
	series := f.series(s, &s.Status.StoreID)
	head := save(t, series, files)
	s.Status.Base, s.Status.Digest = emptyBase(), head.Newest().Root.String()
	s.Status.Conditions[0].Status, s.Status.Conditions[0].Reason = metav1.ConditionTrue, v1alpha1.ReasonStored
	must(t, f.admin.Status().Update(t.Context(), s))
	return client.Export{API: f.user, Namespace: namespace, Spec: v1alpha1.MountExportSpec{Access: s.Spec.Access, SnapshotName: s.Name}}, series
}

// workspace creates a workspace of ada that the Pod sandbox has opened, and not saved yet.
func (f *fixture) workspace(t *testing.T) (client.Export, records.Series) {
	return f.workspaceOn(t, grant.Base{Kind: grant.KindEmpty})
}

func (f *fixture) workspaceOn(t *testing.T, base grant.Base) (client.Export, records.Series) {
	shown := v1alpha1.BaseOf(base, "")
	w := &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: "w-"},
		Spec:       v1alpha1.WorkspaceSpec{Access: v1alpha1.Access{User: "ada"}, Git: shown.Git},
	}
	must(t, f.admin.Create(t.Context(), w))
	series := f.series(w, &w.Status.StoreID)
	w.Status.Base, w.Status.Size = shown, new(resource.MustParse("1Gi"))
	must(t, f.admin.Status().Update(t.Context(), w))
	_, err := series.Commit(t.Context(), records.Record{Base: base, Writer: records.Writer{ID: "writer", Pod: "sandbox"}})
	must(t, err)
	return client.Export{API: f.user, Namespace: namespace, Spec: v1alpha1.MountExportSpec{Access: w.Spec.Access, WorkspaceName: w.Name}}, series
}

func save(t *testing.T, series records.Series, files map[string]string) records.Record {
	t.Helper()
	head, err := checkpointstest.Save(t.Context(), series, files)
	must(t, err)
	return head
}

func wantReason(t *testing.T, err error, reason, text string) {
	t.Helper()
	if failure, ok := errors.AsType[*client.MountError](err); !ok || failure.Reason != reason || !strings.Contains(failure.Message, text) {
		t.Errorf("the error is %v, want %s and %q", err, reason, text)
	}
}

func (f *fixture) wantAudit(t *testing.T, fields ...string) {
	t.Helper()
	log, err := os.ReadFile(f.audit.Name())
	must(t, err)
	if !slices.ContainsFunc(strings.Split(string(log), "\n"), func(line string) bool {
		return !slices.ContainsFunc(fields, func(field string) bool { return !strings.Contains(line, field) })
	}) {
		t.Errorf("no line has %q:\n%s", fields, log)
	}
}

func members(t *testing.T, e client.Export, withGit bool) (names []string) {
	var archive bytes.Buffer
	must(t, e.Tar(t.Context(), &archive, withGit))
	r := tar.NewReader(&archive)
	for h, err := r.Next(); !errors.Is(err, io.EOF); h, err = r.Next() {
		must(t, err)
		names = append(names, h.Name)
	}
	return names
}

func (f *fixture) snapshotIsExported(t *testing.T) {
	const page = `<html><a href="/x">the proxy rewrites links</a></html>`
	e, _ := f.snapshot(t, "ada", map[string]string{".git/config": "", "a b&c?.html": page, "\xff": ""})
	var warnings []string
	e.Warn = func(message string) { warnings = append(warnings, message) }
	e.Ignored = true
	diff, err := e.Diff(t.Context())
	changes := diff.Changes
	if err != nil || len(changes) != 4 || changes[2].Type+changes[2].Path != "Aa b&c?.html" || string(changes[3].RawPath) != "\xff" {
		t.Errorf("the changes are %q, %v", changes, err)
	}
	if got := members(t, e, true); !slices.Equal(got, []string{".git/", ".git/config", "a b&c?.html", "\xff"}) || len(warnings) > 0 {
		t.Errorf("with .git, the tar has %q, and the warnings are %q", got, warnings)
	}
	if got := members(t, e, false); !slices.Equal(got, []string{"a b&c?.html", "\xff", view.ChangesFile}) || len(warnings) != 1 {
		t.Errorf("the tar has %q, and the warnings are %q", got, warnings)
	}
	var content strings.Builder
	if err := e.File(t.Context(), &content, "./a b&c?.html"); content.String() != page || err != nil {
		t.Errorf("the file has %q, %v", &content, err)
	}
	wantReason(t, e.File(t.Context(), io.Discard, "../other"), v1alpha1.ReasonFileNotFound, "other")
	f.wantAudit(t, "action=export", "snapshot="+e.Spec.SnapshotName, "user=ada", "content=tar ", "digest=sha256:")
	var left v1alpha1.MountExportList
	if err := f.admin.List(t.Context(), &left); len(left.Items) > 0 || err != nil {
		t.Errorf("%d objects are left: %v", len(left.Items), err)
	}
}

func (f *fixture) workspaceIsExported(t *testing.T) {
	e, store := f.workspace(t)
	wantReason(t, e.Tar(t.Context(), io.Discard, false), v1alpha1.ReasonExportFailed, "never been saved")
	wantNames(t, e, "")
	save(t, store, map[string]string{"first": ""})
	save(t, store, map[string]string{"second": ""})
	warning := ""
	e.Warn = func(message string) { warning = message }
	if got := members(t, e, false); !slices.Equal(got, []string{"second"}) || !strings.Contains(warning, "the Pod sandbox may have later changes") {
		t.Errorf("the tar has %q, and the warning is %q", got, warning)
	}
	f.wantAudit(t, "action=export", "workspace="+e.Spec.WorkspaceName)
}

func (f *fixture) baseSnapshotIsExported(t *testing.T) {
	_, snapshot := f.snapshot(t, "ada", map[string]string{"earlier": "work", "both": "old"})
	e, workspace := f.workspace(t)
	base, err := snapshot.Head(t.Context())
	must(t, err)
	must(t, workspace.Delete(t.Context())) // to start again before the first mount
	_, err = workspace.Commit(t.Context(), records.Record{})
	must(t, err)
	_, err = checkpoints.LinkBases(t.Context(), workspace, snapshot, base)
	must(t, errors.Join(err, snapshot.Delete(t.Context())))
	if got := members(t, e, false); !slices.Equal(got, []string{"both", "earlier"}) {
		t.Errorf("before the first save, the tar has %q", got)
	}
	save(t, workspace, map[string]string{"both": "new", "later": ""})

	if got := members(t, e, false); !slices.Equal(got, []string{"both", "earlier", "later"}) {
		t.Errorf("the tar has %q", got)
	}
	if diff, err := e.Diff(t.Context()); len(diff.Changes) != 3 || err != nil {
		t.Errorf("the changes are %q, %v", diff.Changes, err)
	}
	sinceStart := e
	sinceStart.Since = &client.Checkpoint{}
	wantDiff(t, sinceStart, 0, "M both", "A later")
	for name, want := range map[string]string{"earlier": "work", "both": "new"} {
		var content strings.Builder
		if err := e.File(t.Context(), &content, name); content.String() != want || err != nil {
			t.Errorf("%s has %q, %v", name, &content, err)
		}
	}
}

func (f *fixture) othersAreRefused(t *testing.T) {
	snapshot, _ := f.snapshot(t, "ada", map[string]string{"secret": ""})
	workspace, store := f.workspace(t)
	save(t, store, map[string]string{"secret": ""})
	for _, e := range []client.Export{snapshot, workspace} {
		for _, access := range []v1alpha1.Access{{User: "bob"}, {}, {Author: &v1alpha1.Author{Name: "ada"}}, {User: "ada", Policy: "missing"}} {
			var content bytes.Buffer
			e.Spec.Access = access
			if wantReason(t, e.Tar(t.Context(), &content, true), v1alpha1.ReasonPolicyDenied, ""); content.Len() > 0 {
				t.Errorf("%+v has received %q", access, &content)
			}
		}
	}
	// Admission has checked this author's rights, and they have lost them since.
	workspace.Spec.Access = v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}}
	wantReason(t, workspace.Tar(t.Context(), io.Discard, true), v1alpha1.ReasonPolicyDenied, "the author ada may not use the MountPolicy")
	workspace.Spec.Access = v1alpha1.Access{}
	f.wantAudit(t, "action=refuse", "snapshot="+snapshot.Spec.SnapshotName, "user=bob", "POLICY_DENIED")
	snapshot.Spec.SnapshotName, workspace.Spec.WorkspaceName = "missing", "missing"
	wantReason(t, snapshot.Tar(t.Context(), io.Discard, true), v1alpha1.ReasonSnapshotNotFound, "")
	wantReason(t, workspace.Tar(t.Context(), io.Discard, true), v1alpha1.ReasonWorkspaceNotFound, "")
}

// create returns a MountExport that has its status.
func (f *fixture) create(t *testing.T, e client.Export, token string) *v1alpha1.MountExport {
	o := &v1alpha1.MountExport{ObjectMeta: metav1.ObjectMeta{Namespace: e.Namespace, Name: export.Name(token)}, Spec: e.Spec}
	must(t, f.admin.Create(t.Context(), o))
	await.Until(t, "the export has its status", func() bool {
		must(t, f.admin.Get(t.Context(), ctrlclient.ObjectKeyFromObject(o), o))
		return o.Status.Service != ""
	})
	return o
}

func (f *fixture) open(t *testing.T, o *v1alpha1.MountExport, token string) (io.ReadCloser, error) {
	return f.request(t, o, token, export.Tar, "")
}

func (f *fixture) request(t *testing.T, o *v1alpha1.MountExport, token string, format export.Format, options string) (io.ReadCloser, error) {
	response, err := f.user.Get().Namespace(namespace).Resource("services").Name(exportstest.ProxyName).SubResource("proxy").Suffix(string(format)).
		SetHeader(export.OptionsHeader, options).SetHeader(export.Header, o.Namespace+"/"+string(o.UID)+"/"+token).MaxRetries(0).Stream(t.Context())
	if err == nil {
		t.Cleanup(func() { _ = response.Close() })
	}
	return response, err
}

func (f *fixture) tokensAreValidOnce(t *testing.T) {
	e, _ := f.snapshot(t, "ada", nil)
	wantRefusal := func(what string, o *v1alpha1.MountExport, token string) {
		t.Helper()
		if _, err := f.open(t, o, token); !apierrors.IsResourceExpired(err) {
			t.Errorf("%s: %v", what, err)
		}
	}
	first := f.create(t, e, "token")
	wantRefusal("the object's name", first, first.Name)
	_, err := f.open(t, first, "token")
	must(t, err)
	wantRefusal("a used token", first, "token")
	second := f.create(t, e, "token")
	wantRefusal("another object of that name", first, "token")

	changed := second.DeepCopy()
	changed.Spec.User = "bob"
	if err := f.admin.Update(t.Context(), changed); !apierrors.IsInvalid(err) {
		t.Errorf("changing the spec: %v", err)
	}
	if result, err := f.server.Reconcile(t.Context(), second); result.RequeueAfter <= 0 || err != nil {
		t.Errorf("before the expiry, the result is %+v, %v", result, err)
	}
	second.CreationTimestamp.Time = time.Now().Add(-5 * time.Minute)
	_, err = f.server.Reconcile(t.Context(), second)
	must(t, err)
	wantRefusal("an expired token", second, "token")
}

// large exceeds the buffers between the server and the client.
func large() map[string]string {
	return map[string]string{"large": checkpointstest.Incompressible(48 << 20), "small": "intact"}
}

func (f *fixture) stalledReaders(t *testing.T) {
	e, series := f.snapshot(t, "mallory", large())
	first, err := f.open(t, f.create(t, e, "1"), "1")
	_, secondErr := f.open(t, f.create(t, e, "2"), "2")
	must(t, errors.Join(err, secondErr))
	third := f.create(t, e, "3")
	if _, err := f.open(t, third, "3"); !apierrors.IsTooManyRequests(err) {
		t.Errorf("the third export: %v", err)
	}
	other, _ := f.snapshot(t, "ada", map[string]string{"file": ""})
	must(t, other.Tar(t.Context(), io.Discard, false))
	other.Spec.Access = v1alpha1.Access{User: "mallory", Policy: "another-service"}
	if _, err := f.open(t, f.create(t, other, "namesake"), "namesake"); apierrors.IsTooManyRequests(err) {
		t.Errorf("another service's user with the same name waits for the stalled readers: %v", err)
	}

	must(t, first.Close())
	var response io.Reader
	await.Within(time.Minute).Every(10*time.Millisecond).NoError(t, "the third export starts", func() error {
		response, err = f.open(t, third, "3")
		return err
	})
	// A deletion does not affect a transfer, because the data is retained.
	_, err = series.Update(t.Context(), func(r *records.Record) error {
		r.DeletedAt = time.Now()
		return nil
	})
	must(t, err)
	result, err := export.Copy(io.Discard, response)
	if result.Reason != "" || err != nil {
		t.Errorf("the result is %+v, %v", result, err)
	}
}

// writerFunc is called for each write.
type writerFunc func()

func (f writerFunc) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

func (f *fixture) damageIsAnError(t *testing.T) {
	e, series := f.snapshot(t, "ada", large())
	head, err := series.Head(t.Context())
	must(t, err)
	last := head.Packs[len(head.Packs)-2] // of those that have only the large file
	damage := sync.OnceFunc(func() { must(t, checkpointstest.Flip(t.Context(), series, last, last.Size*9/10)) })
	wantReason(t, e.Tar(t.Context(), writerFunc(damage), false), v1alpha1.ReasonExportFailed, "damaged")
	wantReason(t, e.Tar(t.Context(), io.Discard, false), v1alpha1.ReasonExportFailed, `"large"`)
	must(t, series.Storage.Delete(t.Context(), path.Join(series.Packs().Path, last.Name)))
	wantReason(t, e.File(t.Context(), io.Discard, "large"), v1alpha1.ReasonExportFailed, "the snapshot "+e.Spec.SnapshotName)

	var content strings.Builder
	if err := e.File(t.Context(), &content, "small"); content.String() != "intact" || err != nil {
		t.Errorf("another file has %q, %v", &content, err)
	}
	var s v1alpha1.MountSnapshot
	must(t, f.admin.Get(t.Context(), ctrlclient.ObjectKey{Namespace: namespace, Name: e.Spec.SnapshotName}, &s))
	if meta.FindStatusCondition(s.Status.Conditions, v1alpha1.ConditionDamaged) == nil {
		t.Errorf("no check is due: %+v", s.Status)
	}
}
