package grant_test

import (
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

func TestAVolumeIsAClaimWithAnOptionalPath(t *testing.T) {
	for source, want := range map[string]string{
		"ada": "ada|", "/ada//papers/2026/": "ada|papers/2026", "team.data/a b": "team.data|a b",
		"": "", "Ada": "", "ada/../bob": "", "-ada": "", "other-namespace:ada": "", strings.Repeat("a", 254): "",
	} {
		m, err := grant.Clean(grant.Mount{Kind: grant.KindVolume, Source: source, Target: "data"})
		if claim, path := grant.SplitVolume(m.Source); err != nil && want != "" || err == nil && claim+"|"+path != want {
			t.Errorf("%q is %q and %q, %v; want %q", source, claim, path, err, want)
		}
	}
}

func TestAnImageIsAReferenceThatCanBePinned(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	for source, repository := range map[string]string{
		"python": "python", "python:3.13-slim": "python", "localhost:5000/a/b__c:V1": "localhost:5000/a/b__c",
		"[::1]:5000/a@" + digest: "[::1]:5000/a", "Registry.example/a:1@" + digest: "Registry.example/a",
		"": "", "Python": "", "https://registry.example/a": "", "user:password@registry.example/a": "", "a@sha256:abc": "",
		"a/../b": "", "a:": "", "-a": "", "a b": "", "a\nb": "", strings.Repeat("a", 256): "",
	} {
		m, err := grant.Clean(grant.Mount{Kind: grant.KindImage, Source: source, Target: "tools"})
		if err != nil && repository != "" || err == nil && grant.PinImage(m.Source, digest) != repository+"@"+digest {
			t.Errorf("%q is pinned as %q, %v", source, grant.PinImage(m.Source, digest), err)
		}
	}
}

func TestImagesDifferOnlyByTheirDigests(t *testing.T) {
	base := func(name, digit string) grant.Base {
		return grant.Base{Kind: grant.KindImage, Source: name + "@sha256:" + strings.Repeat(digit, 64)}
	}
	if tag := (grant.Base{Kind: grant.KindImage, Source: "a:1"}); !base("a", "1").SameContent(base("mirror/a", "1")) || !tag.SameContent(base("a", "1")) {
		t.Error("another name or a tag does not match")
	}
	if base("a", "1").SameContent(base("a", "2")) || base("a", "1").SameContent(grant.Base{Kind: grant.KindEmpty}) {
		t.Error("other content matches")
	}
}
