package grant

import (
	"os/exec"
	"strings"
	"testing"
)

func TestACopyOnWriteEntryIsCleanedOrRefusedWithAReason(t *testing.T) {
	const git = `"kind":"git","source":"https://example.org/a","revision":"0123456789012345678901234567890123456789",`
	for fields, want := range map[string]struct {
		mount  Mount
		reason string
	}{
		`"kind":"empty","mode":"COW"`:                             {mount: Mount{Size: DefaultSize}},
		`"kind":"empty","mode":"cow","size":" 1G "`:               {mount: Mount{Size: 954 << 20}},
		git + `"mode":"cow","size":"16Mi","snapshot":"deps@0a-1"`: {mount: Mount{Size: MinSize, Snapshot: "deps@0a-1"}},

		`"kind":"empty"`: {reason: `requires the mode "cow"`},
		`"kind":"empty","mode":"cow","source":"a"`:                          {reason: "this kind has none"},
		`"kind":"files","source":"home/ada","mode":"cow"`:                   {reason: "does not change while it is mounted"},
		`"source":"home/ada","mode":"cow"`:                                  {reason: "does not change while it is mounted"},
		git + `"mode":"ro","snapshot":"deps@1"`:                             {reason: `snapshot requires the mode "cow"`},
		git + `"mode":"cow","branch":" fix/a.b ","depth":5`:                 {mount: Mount{Size: DefaultSize, Branch: "fix/a.b", Depth: 5}},
		git + `"mode":"cow","depth":"5"`:                                    {reason: "without quotes"},
		git + `"mode":"cow","depth":-1`:                                     {reason: "not a number of commits"},
		git + `"mode":"cow","depth":2147483648`:                             {reason: "not a number of commits"},
		git + `"mode":"cow","branch":"../../config"`:                        {reason: "not a valid name"},
		git + `"mode":"cow","snapshot":"deps@1","depth":1`:                  {reason: "omit branch and depth"},
		git + `"mode":"ro","branch":"main"`:                                 {reason: "require the kind git and the mode"},
		`"kind":"empty","mode":"cow","depth":1`:                             {reason: "require the kind git and the mode"},
		git + `"size":"1Gi"`:                                                {reason: `size requires the mode "cow"`},
		git + `"mode":"cow","snapshot":"deps@1@sha256:../1"`:                {reason: "want sha256:HEX"},
		git + `"mode":"cow","snapshot":"deps"`:                              {reason: "want NAME@ID"},
		git + `"mode":"cow","snapshot":"deps@../1"`:                         {reason: "want NAME@ID"},
		`"kind":"shared-folder","source":"a","mode":"cow","snapshot":"a@1"`: {reason: "has no snapshots"},
		`"kind":"empty","mode":"cow","size":1073741824`:                     {reason: "size is not a string"},
		`"kind":"empty","mode":"cow","size":"15Mi"`:                         {reason: "from 16Mi to 4Ti"},
		`"kind":"empty","mode":"cow","size":"-1Gi"`:                         {reason: "from 16Mi to 4Ti"},
		`"kind":"empty","mode":"cow","size":"17179869185Gi"`:                {reason: "from 16Mi to 4Ti"},
	} {
		set := Decode(`[{"target":"t",` + fields + `}]`)
		if want.reason != "" {
			if len(set.Refused) != 1 || set.Refused[0].Key != "t" || !strings.Contains(set.Refused[0].Message, want.reason) {
				t.Errorf("%s: %+v, want a refusal with %q", fields, set, want.reason)
			}
			continue
		}
		if len(set.Mounts) != 1 {
			t.Fatalf("%s: %+v", fields, set)
		}
		m := set.Mounts[0]
		if got := (Mount{Size: m.Size, Snapshot: m.Snapshot, Branch: m.Branch, Depth: m.Depth}); got != want.mount {
			t.Errorf("%s: %+v, want %+v", fields, got, want.mount)
		}
		if encoded, err := Encode(set.Mounts); err != nil || Decode(encoded).Mounts[0] != m {
			t.Errorf("%s: encoded as %s, %v", fields, encoded, err)
		}
	}
}

func TestAWorkspaceEntryIsHashedAndSurvivesEncodingOrIsRefused(t *testing.T) {
	const cow = `"kind":"empty","mode":"cow",`
	hashes := map[string]bool{}
	for fields, reason := range map[string]string{
		cow + `"workspace":""`:                             "",
		cow + `"workspace":"ada@1"`:                        "",
		cow + `"workspace":"ada@1","save_interval":"90s"`:  "",
		cow + `"workspace":"ada@1","takeover":"damaged-3"`: "",

		cow + `"workspace":"ada"`:                                              "is not NAME@ID",
		cow + `"workspace":"ada@../1"`:                                         "is not NAME@ID",
		cow + `"workspace":1`:                                                  "is not a string",
		cow + `"takeover":"a"`:                                                 "is not NAME@ID",
		cow + `"workspace":"ada@1","takeover":"../a"`:                          "neither a copy nor damage",
		cow + `"workspace":"ada@1","save_interval":"5"`:                        "at least 1s",
		cow + `"workspace":"ada@1","snapshot":"deps@2"`:                        "the digest of its snapshot",
		`"kind":"shared-folder","source":"a","mode":"cow","workspace":"ada@1"`: "the kind git, image or empty",
	} {
		set := Decode(`[{"target":"t",` + fields + `}]`)
		if reason != "" {
			if len(set.Refused) != 1 || !strings.Contains(set.Refused[0].Message, reason) {
				t.Errorf("%s: %+v, want a refusal with %q", fields, set, reason)
			}
			continue
		}
		if encoded, err := Encode(set.Mounts); err != nil || len(set.Mounts) != 1 || Decode(encoded).Mounts[0] != set.Mounts[0] || hashes[set.Hash] {
			t.Errorf("%s: encoded as %s, %v", fields, encoded, err)
		}
		hashes[set.Hash] = true
	}
}

func TestABranchIsValidIfGitAcceptsItAndChangesTheHashAsADepthDoes(t *testing.T) {
	plain := Mount{Kind: KindGit, Source: "https://h/r", Revision: strings.Repeat("a", 40), Target: "t", Mode: CopyOnWrite}
	for _, name := range []string{
		"main", "a/b", "é", `a"b`, "a@b", "a./b", "a.locked", "a/-b", "a/HEAD", "a]",
		"HEAD", "-a", "/a", "a/", "a//b", "a.", ".a", "a/.b", "a..b", "a.lock", "a.lock/b", "a@{b", "a b", "a\nb", `a\b`, "a[", "a*", "a?", "a:", "a~", "a^", "a\x7f",
	} {
		m := plain
		m.Branch = name
		_, err := Clean(m)
		if byGit := exec.CommandContext(t.Context(), "git", "check-ref-format", "--branch", name).Run(); (err == nil) != (byGit == nil) {
			t.Errorf("%q: Clean returns %v, and git %v", name, err, byGit)
		}
	}
	branch, shallow := plain, plain
	branch.Branch, shallow.Depth = "main", 1
	if hash := Hash([]Mount{plain}); hash == Hash([]Mount{branch}) || hash == Hash([]Mount{shallow}) {
		t.Error("the hash omits the branch or the depth")
	}
}
