package client_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

// The tests with a controller are in internal/cli.

// reported returns generation 2 of a binding, with a status for the generation observed.
func reported(observed int64, reason string, mounts ...v1alpha1.MountStatus) *v1alpha1.MountBinding {
	return &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "ada", Generation: 2},
		Status: v1alpha1.MountBindingStatus{
			Mounts: mounts, Conditions: []metav1.Condition{{Type: "Ready", Status: metav1.ConditionFalse, Reason: reason, ObservedGeneration: observed}},
		},
	}
}

func TestWaitingForABindingReportsEachMountOfItsCurrentSpec(t *testing.T) {
	full := v1alpha1.MountStatus{Target: "a", State: v1alpha1.MountFailed, Reason: v1alpha1.ReasonNoSpace, Message: "full"}
	taken := v1alpha1.MountStatus{Target: "b", State: v1alpha1.MountFailed, Reason: v1alpha1.ReasonTargetTaken, Message: "taken"}
	slow := v1alpha1.MountStatus{Target: "c", State: v1alpha1.MountPending, Reason: v1alpha1.ReasonInProgress, Message: "slow"}
	synctest.Test(t, func(t *testing.T) {
		wait := func(all ...any) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			core, err := corev1client.NewForConfig(&rest.Config{Host: "http://api", Transport: new(responses(all))})
			must(t, err)
			_, err = client.NewMountBindings(core.RESTClient()).Wait(ctx, reported(1, taken.Reason, taken))
			return err
		}
		err := wait(http.StatusBadGateway, reported(2, full.Reason, full, taken, slow))
		if wantsReason(t, err, full.Reason); err.Error() != "NoSpace: a: full\nTargetTaken: b: taken" {
			t.Errorf("after two failures: %v", err)
		}
		err = wait(reported(2, slow.Reason, slow))
		wants(t, err, context.DeadlineExceeded)
		wantsReason(t, err, slow.Reason)
		wantsReason(t, wait(reported(1, taken.Reason, taken)), v1alpha1.ReasonWaitingForController)
	})
}

func TestWaitingForABindingWatchesItInsteadOfPolling(t *testing.T) {
	pending, ready := reported(2, v1alpha1.ReasonInProgress), reported(2, v1alpha1.ReasonMounted)
	pending.ResourceVersion, ready.Status.Conditions[0].Status = "7", metav1.ConditionTrue
	var reads atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.URL.RawQuery != "fieldSelector=metadata.name%3Dada&resourceVersion=7&watch=true" {
			if reads.Add(1) > 1 {
				w.WriteHeader(http.StatusBadRequest)
			}
			_ = json.NewEncoder(w).Encode(pending)
			return
		}
		for _, o := range []*v1alpha1.MountBinding{pending, ready} {
			_ = json.NewEncoder(w).Encode(map[string]any{"type": "MODIFIED", "object": o})
		}
	}))
	defer server.Close()
	core, err := corev1client.NewForConfig(&rest.Config{Host: server.URL})
	must(t, err)
	_, err = client.NewMountBindings(core.RESTClient()).Wait(t.Context(), pending)
	must(t, err)
}

func TestResolvingARevisionRetriesOneDroppedConnection(t *testing.T) {
	const dropped, denied = "fatal: unable to access: Empty reply from server", "fatal: Authentication failed"
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	resolve := func(url string) (v1alpha1.Mount, error) {
		return client.ResolveRevision(t.Context(), v1alpha1.Mount{Target: "app", Git: &v1alpha1.GitSource{URL: url, Commit: "main"}})
	}
	if _, err := resolve("https://example.org/app"); err == nil || !strings.Contains(err.Error(), "git is not installed") {
		t.Errorf("without git: %v", err)
	}
	// Each call fails with the next line of the file "errors", until there is none.
	const git = "#!/bin/sh\ncd \"${0%/*}\"; { read -r first; read -r second; } <errors; echo \"$second\" >errors\n" +
		"[ -z \"$first\" ] || { echo \"$first\" >&2; exit 128; }\nprintf '%s\\trefs/heads/main\\n' "
	must(t, os.WriteFile(filepath.Join(dir, "git"), []byte(git+commit), 0o700))
	for failures, resolves := range map[string]bool{dropped: true, dropped + "\n" + dropped: false, denied: false} {
		must(t, os.WriteFile(filepath.Join(dir, "errors"), []byte(failures+"\n"), 0o600))
		if m, err := resolve("https://example.org/app"); (err == nil) != resolves || (m.Git.Commit == commit) != resolves {
			t.Errorf("after %q: %+v, %v", failures, m.Git, err)
		}
	}
	must(t, os.WriteFile(filepath.Join(dir, "errors"), []byte("fatal: 'https://a:s3@cret@example.org/app?token=s3cret' not found\n"), 0o600))
	if _, err := resolve("https://example.org/app"); err == nil || !strings.Contains(err.Error(), "'https://example.org/app' not found") {
		t.Errorf("with credentials from git's configuration: %v", err)
	}
	if _, err := resolve("ext::sh -c true"); err == nil {
		t.Error("git gets a URL that runs a command")
	}
}
