package exports_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

// stall starts an export for each of six service accounts of a new namespace, reads none, and returns how many have started.
func (f *fixture) stall(t *testing.T, namespace, policy string) (started int) {
	const group = "system:serviceaccounts"
	owners := &rbacv1.RoleBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "owners"},
		RoleRef:    rbacv1.RoleRef{Kind: "ClusterRole", Name: "cluster-admin"}, Subjects: []rbacv1.Subject{{Kind: rbacv1.GroupKind, Name: group}},
	}
	must(t, f.admin.Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}))
	must(t, f.admin.Create(t.Context(), owners))
	apiserver.WaitForRBAC(t, f.clientset)
	e, _ := f.snapshotIn(t, namespace, "", large())
	for i := range 6 {
		name := fmt.Sprint("system:serviceaccount:", namespace, ":account-", i)
		e.Spec.Access = v1alpha1.Access{Policy: policy, Author: &v1alpha1.Author{Name: name, Groups: []string{group}}}
		o := f.create(t, e, name)
		switch _, err := f.open(t, o, name); {
		case err == nil:
			started++
		case apierrors.IsTooManyRequests(err):
			must(t, f.admin.Delete(t.Context(), o))
		default:
			t.Fatal(err)
		}
	}
	return started
}

// stalledNamespace needs a server without streams.
func (f *fixture) stalledNamespace(t *testing.T) {
	shared := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: "shared"}}
	shared.Spec.Allow = []v1alpha1.Rule{{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{SnapshotNames: []string{"*"}}}}
	must(t, f.admin.Create(t.Context(), shared))
	if red, blue := f.stall(t, "red", shared.Name), f.stall(t, "blue", shared.Name); red != 4 || blue != 1 {
		t.Fatalf("red has %d streams and blue %d, want 4 and 1", red, blue)
	}
	e, _ := f.snapshot(t, "ada", map[string]string{"file": ""})
	must(t, e.Tar(t.Context(), io.Discard, false))
}

func (f *fixture) idleConnections(t *testing.T) {
	for range 2000 {
		conn, err := net.Dial("tcp", f.server.Listen)
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
	}
	e, _ := f.snapshot(t, "ada", map[string]string{"file": ""})
	o := f.create(t, e, "idle")

	// This connects as the API server's proxy does, but cannot reuse a connection from before the flood.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, TLSHandshakeTimeout: 30 * time.Second}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+f.server.Listen+"/"+string(export.Tar), nil)
	must(t, err)
	request.Header.Set(export.Header, namespace+"/"+string(o.UID)+"/idle")
	response, err := transport.RoundTrip(request)
	must(t, err)
	defer func() { _ = response.Body.Close() }()
	if result, err := export.Copy(io.Discard, response.Body); result.Reason != "" || err != nil {
		t.Errorf("the status is %s, and the result %+v, %v", response.Status, result, err)
	}
}

func (f *fixture) unknownTokens(t *testing.T) {
	unknown := &v1alpha1.MountExport{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, UID: "unknown"}}
	await.Within(time.Minute).Every(time.Millisecond).Until(t, "the rate limit is reached", func() bool {
		_, err := f.open(t, unknown, "unknown")
		return apierrors.IsTooManyRequests(err)
	})
	e, _ := f.snapshot(t, "ada", map[string]string{"file": ""})
	must(t, e.Tar(t.Context(), io.Discard, false))
}
