package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

// oneWorkspace is a transport that stores a Workspace.
type oneWorkspace struct {
	stored *v1alpha1.Workspace
	// reconcile is called before each read.
	reconcile func(*v1alpha1.Workspace)
	// lostResponses is the number of writes that are still to be applied without a response.
	lostResponses int
}

func (o *oneWorkspace) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodPut {
		o.reconcile(o.stored)
		return (&responses{o.stored}).RoundTrip(r)
	}
	var written v1alpha1.Workspace
	if err := json.NewDecoder(r.Body).Decode(&written); err != nil {
		return nil, err
	}
	o.stored.Spec = written.Spec
	if o.lostResponses > 0 {
		o.lostResponses--
		return nil, errors.New("the response is lost")
	}
	return (&responses{o.stored}).RoundTrip(r)
}

func (o *oneWorkspace) client(t *testing.T) (context.Context, *client.Workspaces) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	core, err := corev1client.NewForConfig(&rest.Config{Host: "http://api", Transport: o})
	must(t, err)
	return ctx, client.NewWorkspaces(core.RESTClient())
}

// endsWhenCanceled is a controller that ends a rewind with this reason, but only once that is canceled.
func endsWhenCanceled(reason string) func(*v1alpha1.Workspace) {
	return func(w *v1alpha1.Workspace) {
		if w.Spec.Rewind.Cancel {
			w.Status.Rewind.RequestResult = v1alpha1.RequestResult{Request: w.Spec.Rewind.Request, Reason: reason}
			w.Status.Rewind.Previous.Number = 20
		}
	}
}

func TestARewindThatIsGivenUpReportsWhetherItCanStillHappen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rewind := func(api *oneWorkspace) (client.Rewound, error) {
			api.stored = workspace("own")
			ctx, workspaces := api.client(t)
			return workspaces.Rewind(ctx, client.Checkpoint{Namespace: namespace, Workspace: "ada", Number: 12}, nil)
		}
		for _, lost := range []int{0, 1} {
			_, err := rewind(&oneWorkspace{reconcile: endsWhenCanceled(v1alpha1.ReasonRequestCanceled), lostResponses: lost})
			wantsReason(t, err, v1alpha1.ReasonRequestCanceled)
			if errors.Is(err, client.ErrMayStillHappen) {
				t.Errorf("after a confirmed cancellation: %v", err)
			}
		}

		rewound, err := rewind(&oneWorkspace{reconcile: endsWhenCanceled(v1alpha1.ReasonCompleted)})
		if err != nil || rewound.Previous.Number != 20 {
			t.Errorf("after a cancellation that is too late: %+v, %v", rewound, err)
		}

		withoutController := &oneWorkspace{reconcile: func(*v1alpha1.Workspace) {}}
		_, err = rewind(withoutController)
		wants(t, err, client.ErrMayStillHappen)
		wants(t, err, context.DeadlineExceeded)
		if !withoutController.stored.Spec.Rewind.Cancel {
			t.Error("the request is not canceled")
		}

		_, err = rewind(&oneWorkspace{reconcile: func(w *v1alpha1.Workspace) {
			if w.HasRewindRequest() {
				w.Status.Rewind.RequestResult = v1alpha1.RequestResult{Request: 2, Reason: v1alpha1.ReasonCompleted}
			}
		}})
		wants(t, err, client.ErrOvertaken)
	})
}

func TestAPendingRequestOfAnotherCallerIsLeftAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := &oneWorkspace{stored: workspace("own"), reconcile: func(*v1alpha1.Workspace) {}}
		others := v1alpha1.RewindRequest{Request: 1, Checkpoint: 5}
		api.stored.Spec = v1alpha1.WorkspaceSpec{SaveRequest: 1, SaveNote: "theirs", Rewind: others}

		ctx, workspaces := api.client(t)
		_, err := workspaces.Rewind(ctx, client.Checkpoint{Namespace: namespace, Workspace: "ada", Number: 12}, nil)
		wants(t, err, context.DeadlineExceeded)
		ctx, workspaces = api.client(t)
		_, err = workspaces.Save(ctx, namespace, "ada", "", nil)
		wants(t, err, context.DeadlineExceeded)
		if spec := api.stored.Spec; spec.Rewind != others || spec.SaveNote != "theirs" {
			t.Errorf("the spec has become %+v", spec)
		}
	})
}
