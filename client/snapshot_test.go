package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// responses is a transport that returns its elements in order, and repeats the last one. Each is a
// MountSnapshot, an API error, or the code of a response in plain text.
type responses []any

func (r *responses) RoundTrip(request *http.Request) (*http.Response, error) {
	next, w := (*r)[0], httptest.NewRecorder()
	if request.URL.Query().Has("watch") { // so that the client polls
		w.WriteHeader(http.StatusForbidden)
		return w.Result(), nil
	}
	if len(*r) > 1 {
		*r = (*r)[1:]
	}
	w.Header().Set("Content-Type", "application/json")
	switch v := next.(type) {
	case int:
		http.Error(w, "text", v)
		return w.Result(), nil
	case *apierrors.StatusError:
		status := v.Status()
		status.TypeMeta, next = metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}, &status
		w.WriteHeader(int(status.Code))
	}
	err := json.NewEncoder(w).Encode(next)
	return w.Result(), err
}

func snapshotsWith(t *testing.T, all ...any) *client.Snapshots {
	t.Helper()
	core, err := corev1client.NewForConfig(&rest.Config{Host: "http://api", Transport: new(responses(all))})
	must(t, err)
	return client.NewSnapshots(core.RESTClient())
}

func snapshot(ready metav1.ConditionStatus, reason string, written int64) *v1alpha1.MountSnapshot {
	return &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "deps", UID: "uid-1"},
		Status: v1alpha1.MountSnapshotStatus{
			Conditions: []metav1.Condition{{Type: "Ready", Status: ready, Reason: reason}},
			StoreID:    "id-1", WrittenBytes: written, TotalBytes: 100, Digest: "sha256:" + strings.Repeat("a", 64),
			Base: &v1alpha1.SnapshotBase{Git: &v1alpha1.GitSource{URL: "https://example.org/app", Commit: commit}},
		},
	}
}

func inProgress(written int64) *v1alpha1.MountSnapshot {
	return snapshot(metav1.ConditionFalse, v1alpha1.ReasonInProgress, written)
}

func stored() *v1alpha1.MountSnapshot {
	return snapshot(metav1.ConditionTrue, v1alpha1.ReasonStored, 100)
}

func snapshotNotFound() error {
	return apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource("mountsnapshots").GroupResource(), "deps")
}

func wantsReason(t *testing.T, err error, reason string) {
	t.Helper()
	if state, ok := errors.AsType[*client.MountError](err); !ok || state.Reason != reason {
		t.Errorf("%v, want %s", err, reason)
	}
}

func TestWaitingForASnapshotReportsProgressAndSurvivesAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen []int64
		s := snapshotsWith(t, inProgress(10), http.StatusBadGateway, inProgress(60), stored())
		got, err := s.Wait(t.Context(), snapshot(metav1.ConditionUnknown, v1alpha1.ReasonWaitingForController, 0), func(written, _ int64) { seen = append(seen, written) })
		if err != nil || got.Status.WrittenBytes != 100 || !slices.Equal(slices.Compact(seen), []int64{10, 60}) {
			t.Errorf("%+v, %v, after %v", got, err, seen)
		}
	})
}

func TestWaitingForASnapshotEndsIfItCannotBeStored(t *testing.T) {
	recreated := stored()
	recreated.UID = "uid-2"
	synctest.Test(t, func(t *testing.T) {
		wait := func(response any) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := snapshotsWith(t, response).Wait(ctx, inProgress(0), nil)
			return err
		}
		wantsReason(t, wait(snapshot(metav1.ConditionFalse, v1alpha1.ReasonNoSpace, 0)), v1alpha1.ReasonNoSpace)
		for _, response := range []any{snapshotNotFound(), recreated} {
			if err := wait(response); !apierrors.IsNotFound(err) {
				t.Errorf("after its deletion: %v", err)
			}
		}
		wants(t, wait(inProgress(1)), context.DeadlineExceeded)
		if err := wait(snapshot(metav1.ConditionUnknown, v1alpha1.ReasonWaitingForController, 0)); err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without a controller: %v", err)
		}
		if err := wait(http.StatusForbidden); !apierrors.IsForbidden(err) {
			t.Errorf("without permission: %v", err)
		}
	})
}

func TestACopyWaitsForItsSnapshotAndTakesItsBase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := grant.Mount{
			Kind: grant.KindGit, Source: "https://example.org/app", Revision: commit, Target: "app",
			Mode: grant.CopyOnWrite, Size: grant.DefaultSize, Snapshot: "deps@id-1@" + stored().Status.Digest,
		}
		s := snapshotsWith(t, inProgress(0), stored())
		if got, err := s.Copy(t.Context(), namespace, "deps", grant.Mount{Target: "app"}, nil); err != nil || got != want {
			t.Errorf("%+v, %v", got, err)
		}
		want.User, want.Secret, want.Size = "ada", "token", 1<<30
		if got, err := s.Copy(t.Context(), namespace, "deps", grant.Mount{Target: "app", User: "ada", Secret: "token", Size: 1 << 30}, nil); err != nil || got != want {
			t.Errorf("with options: %+v, %v", got, err)
		}
	})
}

func TestACopyOfAnUnusableSnapshotIsRefused(t *testing.T) {
	mountCopy := func(response any) error {
		_, err := snapshotsWith(t, response).Copy(t.Context(), namespace, "deps", grant.Mount{Target: "app"}, nil)
		return err
	}
	deleting := stored()
	deleting.DeletionTimestamp = new(metav1.Now())
	wantsReason(t, mountCopy(snapshotNotFound()), v1alpha1.ReasonSnapshotNotFound)
	wantsReason(t, mountCopy(deleting), v1alpha1.ReasonSnapshotNotFound)
	wantsReason(t, mountCopy(snapshot(metav1.ConditionFalse, v1alpha1.ReasonSnapshotFailed, 0)), v1alpha1.ReasonSnapshotRefused)
	wants(t, mountCopy(http.StatusNotFound), client.ErrNoController)
}
