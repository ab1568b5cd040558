// Package policytest has the MountPolicy of the controllers' tests.
package policytest

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// AllowAll returns a default policy that allows every mount in every namespace.
func AllowAll() *v1alpha1.MountPolicy {
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: v1alpha1.DefaultPolicy}}
	all := []v1alpha1.Pattern{"*"}
	p.Spec.Allow = []v1alpha1.Rule{
		{Kind: "files"},
		{Kind: "nfs"},
		{Kind: "secret"},
		{Kind: "volume"},
		{Kind: "shared-folder", MaxSize: "4Ti"},
		{Kind: "image", MaxSize: "4Ti", Snapshots: all},
		{Kind: "empty", MaxSize: "4Ti", Snapshots: all},
		{Kind: "git", MaxSize: "4Ti", Snapshots: all, Secrets: all},
		{Kind: "cloud-storage", Secrets: all, Roles: []string{"*"}},
		{Kind: "local-bridge", Secrets: all},
	}
	for i := range p.Spec.Allow {
		rule := &p.Spec.Allow[i]
		rule.Mode, rule.Owners = string(grant.ReadWrite), []string{"*"}
		if rule.Kind != string(grant.KindEmpty) {
			rule.Source = "**"
		}
	}
	return p
}
