package policy_test

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func TestOnlyItsUserReadsAWorkspaceUnlessARuleSharesIt(t *testing.T) {
	ada, bob := v1alpha1.Access{User: "ada"}, v1alpha1.Access{User: "bob"}
	workspace := func(owner v1alpha1.Access) *v1alpha1.Workspace {
		return &v1alpha1.Workspace{
			ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "team-red", UID: "1"},
			Spec:       v1alpha1.WorkspaceSpec{Access: owner}, Status: v1alpha1.WorkspaceStatus{Size: new(resource.MustParse("1Ti"))},
		}
	}
	withRule := func(rule v1alpha1.Rule) *v1alpha1.MountPolicy {
		return &v1alpha1.MountPolicy{Spec: v1alpha1.MountPolicySpec{Allow: []v1alpha1.Rule{rule}}}
	}
	sharing := withRule(v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{WorkspaceNames: []string{"team-$(namespace)"}}})
	derived, private := workspace(ada), workspace(ada)
	derived.Spec.Snapshot, derived.Status.Base = &v1alpha1.SnapshotSource{Name: "s"}, &v1alpha1.SnapshotBase{Empty: &v1alpha1.EmptySource{}}
	derived.Status.Snapshot = v1alpha1.BaseSnapshot{Ref: "s@2@sha256:" + strings.Repeat("0", 64), Shared: true}
	private.Spec.Git = &v1alpha1.GitSource{URL: "https://a/b", Commit: strings.Repeat("a", 40), SecretName: "keys"}
	fork := workspace(ada)
	fork.Spec.Fork, fork.Status.Base = &v1alpha1.ForkSource{Workspace: "private"}, derived.Status.Base
	for name, c := range map[string]struct {
		policy  *v1alpha1.MountPolicy
		access  v1alpha1.Access
		stored  any
		allowed bool
	}{
		"its user":                     {policy.Default(), ada, workspace(ada), true},
		"another user":                 {policy.Default(), bob, workspace(ada), false},
		"an author of the same name":   {policy.Default(), v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}}, workspace(ada), false},
		"a service without a user":     {policy.Default(), v1alpha1.Access{}, workspace(ada), false},
		"that service's own":           {policy.Default(), v1alpha1.Access{}, workspace(v1alpha1.Access{}), true},
		"another service's":            {policy.Default(), v1alpha1.Access{}, workspace(v1alpha1.Access{Policy: "other"}), false},
		"a shared one, of any size":    {sharing, bob, workspace(ada), true},
		"a fork with a shared name":    {sharing, bob, fork, false},
		"a fork of one's own":          {sharing, ada, fork, true},
		"a base that is not allowed":   {sharing, ada, private, false},
		"a Secret that is not allowed": {withRule(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: "**"}}), ada, private, false},
		"a Secret of one's own":        {withRule(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: "**", SecretNames: []string{"git-$(user)"}}}), ada, private, true},
		"a snapshot that is shared":    {policy.Default(), ada, derived, true},
		"one that no longer is":        {sharing, ada, derived, false},
	} {
		if refusal := policy.CheckUse(c.policy, c.access, c.stored); (refusal == nil) != c.allowed {
			t.Errorf("%s: %v", name, refusal)
		}
	}
}

func TestNamingAnAllowedRepositoryRevealsNoStoredFile(t *testing.T) {
	const pin = "@sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
	ada := v1alpha1.Access{User: "ada"}
	own := &v1alpha1.ImageSource{Reference: "own.example/app" + pin}
	base := &v1alpha1.SnapshotBase{Image: &v1alpha1.ImageSource{Reference: "private.example/app" + pin}, MovedTo: own.Reference}
	w := &v1alpha1.Workspace{Spec: v1alpha1.WorkspaceSpec{Access: ada, Image: own}, Status: v1alpha1.WorkspaceStatus{Base: base}}
	s := &v1alpha1.MountSnapshot{Spec: v1alpha1.MountSnapshotSpec{Access: ada, Image: own}, Status: v1alpha1.MountSnapshotStatus{Base: base, StoreID: "a"}}
	w.Name, s.Name = "app", "app"
	p := policy.Default()
	p.Spec.Allow = []v1alpha1.Rule{{Image: &v1alpha1.ImageRule{Reference: "own.example/app"}}}
	for _, stored := range []any{w, s} {
		if _, refusal := policy.CheckCopy(p, ada, stored, 0, 0); refusal != nil {
			t.Errorf("a copy of the %T is refused: %v", stored, refusal)
		}
		if policy.CheckUse(p, ada, stored) == nil {
			t.Errorf("the %T can be read", stored)
		}
	}
}
