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
	fork, private := workspace(ada), workspace(ada)
	fork.Spec.Snapshot, fork.Status.Base = &v1alpha1.SnapshotSource{Name: "s"}, &v1alpha1.SnapshotBase{Empty: &v1alpha1.EmptySource{}}
	fork.Status.Snapshot = v1alpha1.BaseSnapshot{Ref: "s@2@sha256:" + strings.Repeat("0", 64), Shared: true}
	private.Spec.Git = &v1alpha1.GitSource{URL: "https://a/b", Commit: strings.Repeat("a", 40), SecretName: "keys"}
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
		"a base that is not allowed":   {sharing, ada, private, false},
		"a Secret that is not allowed": {withRule(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: "**"}}), ada, private, false},
		"a Secret of one's own":        {withRule(v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: "**", SecretNames: []string{"git-$(user)"}}}), ada, private, true},
		"a snapshot that is shared":    {policy.Default(), ada, fork, true},
		"one that no longer is":        {sharing, ada, fork, false},
	} {
		if refusal := policy.CheckUse(c.policy, c.access, c.stored); (refusal == nil) != c.allowed {
			t.Errorf("%s: %v", name, refusal)
		}
	}
}

func TestNoRuleSharesTheSnapshotForForksOfACheckpoint(t *testing.T) {
	const name = "app-12-0123456789" + v1alpha1.ForForksSuffix
	ada, bob := v1alpha1.Access{User: "ada"}, v1alpha1.Access{User: "bob"}
	base := &v1alpha1.SnapshotBase{Empty: &v1alpha1.EmptySource{}}
	digest := "sha256:" + strings.Repeat("0", 64)
	snapshotOf := func(owner v1alpha1.Access) *v1alpha1.MountSnapshot {
		return &v1alpha1.MountSnapshot{
			ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: name},
			Spec:       v1alpha1.MountSnapshotSpec{Access: owner},
			Status:     v1alpha1.MountSnapshotStatus{StoreID: "2", Base: base, Digest: digest},
		}
	}
	workspace := &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "copy"},
		Spec:       v1alpha1.WorkspaceSpec{Access: bob, Snapshot: &v1alpha1.SnapshotSource{Name: name}},
		Status:     v1alpha1.WorkspaceStatus{Base: base, Snapshot: v1alpha1.BaseSnapshot{Ref: name + "@2@" + digest, Shared: true}},
	}
	for title, c := range map[string]struct {
		access  v1alpha1.Access
		stored  any
		allowed bool
	}{
		"its user":                        {ada, snapshotOf(ada), true},
		"another user":                    {bob, snapshotOf(ada), false},
		"an author of the same name":      {v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}}, snapshotOf(ada), false},
		"a service without a user":        {v1alpha1.Access{}, snapshotOf(ada), false},
		"that service's own":              {v1alpha1.Access{}, snapshotOf(v1alpha1.Access{}), true},
		"another service's":               {v1alpha1.Access{}, snapshotOf(v1alpha1.Access{Policy: "other"}), false},
		"a workspace that starts from it": {bob, workspace, false},
	} {
		refusal := policy.CheckUse(policy.Default(), c.access, c.stored)
		if (refusal == nil) != c.allowed {
			t.Errorf("%s: %v", title, refusal)
		}
	}
}
