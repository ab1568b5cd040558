package grant_test

import (
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

func TestAnOwnerIsTwoNumbers(t *testing.T) {
	for text, want := range map[string]string{
		"2000:100": "2000:100", " 007:0 ": "7:0", "2147483647:1": "2147483647:1",
		"2000": "", "ada:users": "", "-1:0": "", "+1:0": "", "1:2:3": "", "4294967295:0": "",
	} {
		if m, err := grant.Clean(grant.Mount{Source: "s", Target: "t", Owner: text}); m.Owner != want || (err == nil) != (want != "") {
			t.Errorf("%q is cleaned to %q, %v", text, m.Owner, err)
		}
	}
}

func TestAnOwnerIsEncodedAndHashedOnlyIfItIsSet(t *testing.T) {
	hashes := map[string]bool{}
	for _, owner := range []string{"", "1:2", "1:3"} {
		text, err := grant.Encode([]grant.Mount{{Source: "s", Target: "t", Owner: owner}})
		set := grant.Decode(text)
		if err != nil || set.Mounts[0].Owner != owner || strings.Contains(text, "owner") != (owner != "") || hashes[set.Hash] {
			t.Errorf("with the owner %q the annotation is %s, %v", owner, text, err)
		}
		hashes[set.Hash] = true
	}
}
