package chart

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/test/await"
)

// wantInvalid wants a request refused by a CRD's validation.
func wantInvalid(t *testing.T, err error, wantErr string) {
	t.Helper()
	if !apierrors.IsInvalid(err) || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("got %v, want it invalid with %q", err, wantErr)
	}
}

// defaultPolicy needs a running controller.
func defaultPolicy(t *testing.T, j *judge) {
	var p v1alpha1.MountPolicy
	read := func(ctx context.Context) error {
		text, err := j.withOwnRights(t, user{name: "any-account", groups: []string{"system:serviceaccounts"}}).CoreV1().RESTClient().Get().AbsPath(mountsAPI, "mountpolicies", "default").DoRaw(ctx)
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &p)
	}
	const homes, exec = "Policies keep home folders apart", "Policy users exec only into own Pods"
	await.NoError(t, "the default policy", func() error { return read(t.Context()) })
	for _, k := range grant.Kinds() {
		request := policy.Request{Mount: grant.Mount{Kind: k.Kind, Source: "a/b", Mode: grant.ReadWrite, AllowExec: true, Owner: "1:1"}}
		if k.Kind == grant.KindSecret || k.Kind == grant.KindBridge {
			request.Source = "a" // a name has no slash
		}
		if _, refusal := policy.Check(&p, policy.Variables{}, request); refusal != nil && k.Kind != grant.KindPlain {
			t.Error(refusal.Message)
		}
	}
	wantVerdicts(t, j, map[string]verify.Status{homes: verify.OK, exec: verify.OK})
	red := rbacv1.Subject{Kind: rbacv1.GroupKind, Name: "red"}
	j.bind(t, runtimes, red, onPolicy("default", "use"), rule("", "pods/exec", "create"))
	wantVerdicts(t, j, map[string]verify.Status{homes: verify.OK, exec: verify.OK})
	j.bind(t, "", red, onPolicy("default", "use"))
	wantVerdicts(t, j, map[string]verify.Status{homes: verify.Warn, exec: verify.Warn})
}

func TestWithoutTheDefaultPolicyTheControllerMayCreateNone(t *testing.T) {
	t.Parallel()
	r := must(t, least, "controller: {enabled: true, defaultPolicy: false}")
	if all := strings.Join(rights(t, r.objects), "\n"); strings.Contains(all, "create mountpolicies") || !strings.Contains(r.text, "--default-policy=false") {
		t.Errorf("the rights are\n%s", all)
	}
}
