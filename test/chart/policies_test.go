package chart

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// wantInvalid wants a request refused by a CRD's validation.
func wantInvalid(t *testing.T, err error, wantErr string) {
	t.Helper()
	if !apierrors.IsInvalid(err) || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("got %v, want it invalid with %q", err, wantErr)
	}
}

func policyValidation(t *testing.T, j *judge) {
	const syntax, dots, size = "a path segment may have one of", "without . and ..", "maxSize must be 0"
	for rule, wantErr := range map[string]string{
		`{kind: files, source: "home/users/$(user)/**", mode: rw, owners: ["1000:100"]}`: "",
		`{kind: files, source: "teams/$(metadata.labels['example.org/team'])"}`:          "",
		`{kind: git, source: "https://github.com/acme/*", maxSize: 4Ti, secrets: [a-*]}`: "",
		`{kind: empty, maxSize: "0"}`:                  "",
		`{kind: files}`:                                "source is required",
		`{kind: empty, source: x}`:                     "source is required",
		`{kind: folder, source: x}`:                    "Unsupported value",
		`{kind: files, source: x, mode: cow}`:          "Unsupported value",
		`{kind: files, source: "**/x"}`:                syntax,
		`{kind: files, source: "$(user)*"}`:            syntax,
		`{kind: files, source: "$(namespace)$(user)"}`: syntax,
		`{kind: files, source: "$(group)"}`:            syntax,
		`{kind: files, source: a/../b}`:                dots,
		`{kind: files, source: x, roles: [r]}`:         "roles requires",
		`{kind: files, source: x, secrets: [s]}`:       "secrets requires",
		`{kind: files, source: x, snapshots: [s]}`:     "snapshots requires",
		`{kind: files, source: x, maxSize: 1Gi}`:       "maxSize requires",
		`{kind: files, source: x, owners: [root]}`:     "should match",
		`{kind: empty, maxSize: 15Mi}`:                 size,
		`{kind: empty, maxSize: 5Ti}`:                  size,
	} {
		t.Run(rule, func(t *testing.T) {
			body, err := yaml.YAMLToJSON([]byte("{apiVersion: " + mountsGroup + "/v1alpha1, kind: MountPolicy, metadata: {name: p}, spec: {namespaceSelector: {}, allow: [" + rule + "]}}"))
			ok(t, err)
			err = j.admin.CoreV1().RESTClient().Post().AbsPath(mountsAPI, "mountpolicies").Param("dryRun", "All").Body(body).Do(t.Context()).Error()
			if wantErr == "" {
				ok(t, err)
			} else {
				wantInvalid(t, err, wantErr)
			}
		})
	}
}

// defaultPolicy needs a running controller.
func defaultPolicy(t *testing.T, j *judge) {
	var p v1alpha1.MountPolicy
	read := func(ctx context.Context) error {
		text, err := j.withOwnRights(t, user{name: "anyone"}).CoreV1().RESTClient().Get().AbsPath(mountsAPI, "mountpolicies", "default").DoRaw(ctx)
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &p)
	}
	const homes, exec = "Policies keep home folders apart", "Policy users exec only into own Pods"
	j.until(t, "the default policy", read)
	for _, k := range grant.Kinds() {
		request := policy.Request{Mount: grant.Mount{Kind: k.Kind, Source: "a/b", Mode: grant.ReadWrite, AllowExec: true, Owner: "1:1"}}
		if _, refusal := policy.Check(&p, policy.Variables{}, request); refusal != nil && k.Kind != grant.KindPlain {
			t.Error(refusal.Message)
		}
	}
	wantVerdicts(t, j, map[string]verify.Status{homes: verify.OK, exec: verify.OK})
	j.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.GroupKind, Name: "red"}, onPolicy("default", "use"), rule("", "pods/exec", "create"))
	wantVerdicts(t, j, map[string]verify.Status{homes: verify.Warn, exec: verify.Warn})
}

func TestWithoutTheDefaultPolicyTheControllerMayCreateNone(t *testing.T) {
	r := must(t, least, "controller: {enabled: true, defaultPolicy: false}")
	if all := strings.Join(rights(t, r.objects), "\n"); strings.Contains(all, "create mountpolicies") || !strings.Contains(r.text, "--default-policy=false") {
		t.Errorf("the rights are\n%s", all)
	}
}
