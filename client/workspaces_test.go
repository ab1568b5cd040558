package client_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

// byResource is a transport with separate responses for MountBindings and Workspaces.
type byResource struct{ bindings, workspaces responses }

func (b *byResource) RoundTrip(r *http.Request) (*http.Response, error) {
	if strings.Contains(r.URL.Path, "/workspaces") {
		return b.workspaces.RoundTrip(r)
	}
	return b.bindings.RoundTrip(r)
}

func (b *byResource) api(t *testing.T) rest.Interface {
	t.Helper()
	core, err := corev1client.NewForConfig(&rest.Config{Host: "http://api", Transport: b})
	must(t, err)
	return core.RESTClient()
}

// workspace returns a prepared workspace of the tag v1.
func workspace(writer string, conditions ...metav1.Condition) *v1alpha1.Workspace {
	return &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "ada", Annotations: map[string]string{"mounts.datalayer.io/revision": "v1"}},
		Spec:       v1alpha1.WorkspaceSpec{Git: &v1alpha1.GitSource{URL: "https://example.org/app", Commit: commit}},
		Status:     v1alpha1.WorkspaceStatus{Size: new(resource.MustParse("1Gi")), Writer: writer, Conditions: conditions},
	}
}

func workspaceBinding() *v1alpha1.MountBinding {
	o := reported(2, v1alpha1.ReasonMounted, v1alpha1.MountStatus{Target: "work", State: v1alpha1.MountMounted, CopyID: "own"})
	o.Spec.Mounts = []v1alpha1.Mount{{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: "ada"}}}
	o.Status.Conditions[0].Status, o.Status.TotalPods = metav1.ConditionTrue, 1
	return o
}

func TestReusingAWorkspaceNeedsItsBaseButNoGit(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	c := client.NewWorkspaces((&byResource{workspaces: responses{workspace("")}}).api(t))
	want := workspace("")
	want.Spec.Git.Commit = "v1"
	_, err := c.Ensure(t.Context(), want)
	must(t, err)
	want.Spec.Git.Commit = "v2"
	_, err = c.Ensure(t.Context(), want)
	wants(t, err, client.ErrOtherBase)
}

func TestCreatingAWorkspaceEndsWithoutAController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := workspace("")
		w.Status = v1alpha1.WorkspaceStatus{}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := client.NewWorkspaces((&byResource{workspaces: responses{w}}).api(t)).Ensure(ctx, w)
		wantsReason(t, err, v1alpha1.ReasonWaitingForController)
		must(t, ctx.Err())
	})
}

func TestMountingAWorkspaceReportsALossThatItsStatusShowsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := metav1.Condition{Type: v1alpha1.ConditionChangesLost, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonChangesLost}
		api := &byResource{responses{workspaceBinding()}, responses{workspace("lost"), workspace("lost"), workspace("own", lost)}}
		_, err := client.NewWorkspaces(api.api(t)).Mount(t.Context(), workspace(""), workspaceBinding())
		wantsReason(t, err, v1alpha1.ReasonChangesLost)
	})
}

func TestUnmountingWaitsForTheFinalSaveOfAPodThatIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unmount := func(workspaces ...any) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			api := &byResource{responses{reported(2, v1alpha1.ReasonNoPods)}, workspaces}
			return client.NewMountBindings(api.api(t)).Unmount(ctx, workspaceBinding())
		}
		failing := workspace("own", metav1.Condition{Type: v1alpha1.ConditionSaved, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonSaveFailed})
		wantsReason(t, unmount(failing), v1alpha1.ReasonSaveFailed)
		must(t, unmount(failing, workspace("next")))
	})
}

func TestAWorkspaceCannotBeReset(t *testing.T) {
	_, err := client.NewMountBindings(nil).Reset(t.Context(), workspaceBinding(), "work")
	wants(t, err, client.ErrWorkspace)
}
