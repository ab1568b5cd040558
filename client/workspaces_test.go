package client_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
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

func workspace(writer string, conditions ...metav1.Condition) *v1alpha1.Workspace {
	return &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "ada"},
		Status:     v1alpha1.WorkspaceStatus{Size: new(resource.MustParse("1Gi")), Writer: writer, Conditions: conditions},
	}
}

func workspaceBinding() *v1alpha1.MountBinding {
	o := reported(2, v1alpha1.ReasonMounted, v1alpha1.MountStatus{Target: "work", State: v1alpha1.MountMounted, CopyID: "own"})
	o.Spec.Mounts = []v1alpha1.Mount{{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: "ada"}}}
	o.Status.Workspaces = []v1alpha1.WorkspaceMountStatus{{Target: "work", Name: "ada", Writer: "own"}}
	return o
}

func TestUnmountingWaitsForTheFinalSaveAlsoIfTheBindingIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unmount := func(workspaces ...any) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			api := &byResource{responses{apierrors.NewNotFound(schema.GroupResource{}, "ada")}, workspaces}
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
