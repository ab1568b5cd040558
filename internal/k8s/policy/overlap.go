package policy

import (
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// findRival returns the pattern of another rule that gives the user's directory, claim or repository under this rule to
// another user, or "". "home/ada-web" is home/$(user) for "ada-web", and home/$(user)-web for "ada". Such sources cannot
// name their owner, so the longer pattern wins, and neither does if they are equally long.
func findRival(p *v1alpha1.MountPolicy, rule v1alpha1.FlatRule, vars Variables) v1alpha1.Pattern {
	prefix, suffix, hasUser := aroundUser(rule, vars)
	if !hasUser || rule.Kind == grant.KindSecret {
		return ""
	}
	own, _ := vars.ExpandSource(rule.Kind, prefix+"$(user)"+suffix) // The rule has matched, so there is a user.
	for _, allowed := range p.Spec.Allow {
		other := allowed.Flat()
		otherPrefix, otherSuffix, otherHasUser := aroundUser(other, vars)
		isSame := otherPrefix == prefix && otherSuffix == suffix
		isShorter := len(otherPrefix+otherSuffix) < len(prefix+suffix)
		if !otherHasUser || isSame || isShorter || !shareSources(rule.Kind, other.Kind) {
			continue
		}
		if matchSegments(segments(otherPrefix+"*"+otherSuffix), segments(own)) {
			return other.Source
		}
	}
	return ""
}

// aroundUser returns the expanded text before $(user) in a rule's source, and the rest of that path segment.
func aroundUser(rule v1alpha1.FlatRule, vars Variables) (prefix, suffix string, hasUser bool) {
	prefix, suffix, hasUser = strings.Cut(rule.Source, "$(user)")
	prefix, _ = vars.ExpandSource(rule.Kind, prefix) // A variable without a value stays, and matches nothing.
	suffix, _, _ = strings.Cut(suffix, "/")
	if rule.Kind == grant.KindGit {
		suffix = strings.TrimSuffix(suffix, ".git")
	}
	if rule.Kind == grant.KindImage {
		suffix, _, _ = strings.Cut(suffix, ":")
	}
	return strings.TrimPrefix(prefix, "/"), suffix, hasUser
}

// shareSources reports whether a source means the same in both kinds.
func shareSources(a, b grant.Kind) bool {
	isOnSharedVolume := func(kind grant.Kind) bool { return kind == grant.KindHome || kind == grant.KindSharedFolder }
	bothOnSharedVolume := isOnSharedVolume(a) && isOnSharedVolume(b)
	return a == b || bothOnSharedVolume
}
