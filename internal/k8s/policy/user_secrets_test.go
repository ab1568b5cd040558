package policy_test

import (
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func TestASecretThatALaterRuleListsForEveryoneNeedsNoOwner(t *testing.T) {
	p := policyOf(ruleFor(grant.KindSecret, "$(user)-keys"), ruleFor(grant.KindSecret, "$(namespace)-keys"))
	for user, needsOwner := range map[string]bool{"red": false, "ada": true} {
		request := policy.Request{Mount: grant.Mount{Kind: grant.KindSecret, Source: user + "-keys"}}
		decision, refusal := policy.Check(p, policy.Variables{User: user, Namespace: "red"}, request)
		if refusal != nil || (decision.SecretOwner.ID != "") != needsOwner {
			t.Errorf("%s: %+v, %v", user, decision, refusal)
		}
	}
}
