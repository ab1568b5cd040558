package policy_test

import (
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func TestTwoPatternsGiveNoSourceToTwoUsers(t *testing.T) {
	for _, c := range []struct {
		kind                                  grant.Kind
		first, second, source, owner, refused string
	}{
		{grant.KindHome, "$(namespace)/$(user)", "red/old-$(user)/**", "red/old-ada", "ada", "old-ada"},
		{grant.KindHome, "$(user)/a", "$(user)/b", "ada/a", "ada", "bob"},
		{grant.KindBucket, "lake/$(user)/**", "lake/$(user)-web", "lake/ada-web", "ada", "ada-web"},
		{grant.KindVolume, "data-$(user)", "data-$(user)-web", "data-ada-web", "ada", "ada-web"},
		{grant.KindGit, "https://a/$(user).git", "https://a/$(user)-w", "https://a/ada-w.git", "ada", "ada-w"},
		{grant.KindImage, "a.io/$(user):latest", "a.io/$(user)-web", "a.io/ada-web", "ada", "ada-web"},
	} {
		p := policyOf(ruleFor(c.kind, c.first), ruleFor(c.kind, c.second))
		for _, user := range []string{c.owner, c.refused} {
			_, refusal := policy.Check(p, policy.Variables{User: user, Namespace: "red"}, policy.Request{Mount: grant.Mount{Kind: c.kind, Source: c.source}})
			if (refusal == nil) != (user == c.owner) {
				t.Errorf("%+v, for %s: %v", c, user, refusal)
			}
		}
	}
}
