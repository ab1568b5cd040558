package cli

import (
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

func set(t *testing.T, mounts ...grant.Mount) string {
	t.Helper()
	text, err := grant.Encode(mounts)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// Eight people grant at once: each waits for the folder that is theirs.
func TestAWaitFollowsALaterGrantWithTheSameEntries(t *testing.T) {
	mine := grant.Mount{Kind: grant.KindHome, Source: "home/ada", Target: "ada", Mode: grant.ReadWrite, AllowExec: true}
	other := grant.Mount{Source: "d", Target: "data", Mode: grant.ReadOnly}
	changed := mine
	changed.Mode = grant.ReadOnly
	was := set(t, mine)
	for name, c := range map[string]struct {
		now  string
		want bool
	}{
		"another's beside it": {set(t, mine, other), true},
		"changed":             {set(t, changed, other), false},
		"gone":                {set(t, other), false},
		"unreadable":          {"{", false},
	} {
		if got := sameMountsAt(was, c.now, []string{"ada"}); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestAWaitFollowsTheGrowthOfAWorkspace(t *testing.T) {
	const uid = "@0b0e6f7c-5d1a-4c3e-9f2b-7a8d9c0e1f23"
	at := func(name string, size int64) string {
		return set(t, grant.Mount{Kind: grant.KindEmpty, Target: "app", Mode: grant.CopyOnWrite, Workspace: name + uid, Size: size})
	}
	if !sameMountsAt(at("ada", 1<<30), at("ada", 2<<30), []string{"app"}) {
		t.Error("the growth ends the wait")
	}
	if sameMountsAt(at("ada", 1<<30), at("bob", 1<<30), []string{"app"}) {
		t.Error("the wait follows another workspace")
	}
}

func keysOf(flaws []mismatch) string {
	var keys []string
	for _, f := range flaws {
		keys = append(keys, f.key+"="+f.text)
	}
	return strings.Join(keys, " ")
}

func TestAStatusIsCheckedOnlyForTheCommandsTargets(t *testing.T) {
	ada := grant.Mount{Kind: grant.KindHome, Source: "home/ada", Target: "ada"}
	data := grant.Mount{Source: "d", Target: "data"}
	both, alone, nothing := set(t, ada, data), set(t, ada), set(t)
	held, dead, full := grant.CodeHeld, grant.CodeMountDead, grant.CodeTooManyMounts
	type failed = map[string]grant.Code
	for name, c := range map[string]struct {
		set           string
		mounted, gone []string
		st            grant.Status
		want          string
	}{
		"all is mounted":                         {both, nil, nil, grant.Status{Mounted: []string{"ada", "data"}}, ""},
		"ready, but one is not mounted":          {both, nil, nil, grant.Status{State: grant.StateReady, Mounted: []string{"ada"}}, "data=not mounted"},
		"ready, but with a failure":              {alone, nil, nil, grant.Status{State: grant.StateReady, Mounted: []string{"ada"}, Failed: failed{"ada": dead}}, "ada=" + string(dead)},
		"ready, but nothing is mounted":          {both, []string{"ada"}, nil, grant.Status{State: grant.StateReady}, "ada=not mounted"},
		"ready, but all was revoked":             {nothing, nil, nil, grant.Status{State: grant.StateReady, Mounted: []string{"ada"}}, "ada=still mounted"},
		"ready, but one was revoked":             {alone, nil, []string{"data"}, grant.Status{State: grant.StateReady, Mounted: []string{"ada", "data"}}, "data=still mounted"},
		"a truncated status":                     {both, nil, nil, grant.Status{State: grant.StateReady, Messages: map[string]string{grant.WholeSet: "too long"}}, ""},
		"an entry that has no name":              {`[{"source":"x"}]`, nil, nil, grant.Status{Failed: failed{"#0": grant.CodeInvalidTarget}}, "#0=" + string(grant.CodeInvalidTarget)},
		"another's failure beside a grant":       {both, []string{"ada"}, nil, grant.Status{Mounted: []string{"ada"}, Failed: failed{"data": dead, "old": held}}, ""},
		"another's failure beside a revocation":  {alone, nil, []string{"data"}, grant.Status{Failed: failed{"ada": dead, "old": held}}, ""},
		"another's failure where all was wanted": {alone, nil, nil, grant.Status{Mounted: []string{"ada"}, Failed: failed{"old": held}}, "old=" + string(held)},
		"what was revoked is held":               {alone, nil, []string{"data"}, grant.Status{Mounted: []string{"ada"}, Failed: failed{"data": held}}, "data=" + string(held)},
		"granted again while the last is held":   {alone, []string{"ada"}, nil, grant.Status{Mounted: []string{"ada"}, Failed: failed{"ada": held}}, ""},
		"granted again and only held":            {alone, []string{"ada"}, nil, grant.Status{Failed: failed{"ada": held}}, "ada=" + string(held)},
		"it has died":                            {alone, []string{"ada"}, nil, grant.Status{Mounted: []string{"ada"}, Failed: failed{"ada": dead}}, "ada=" + string(dead)},
		"the whole set is refused":               {alone, nil, []string{"data"}, grant.Status{Failed: failed{grant.WholeSet: full}}, "*=" + string(full)},
	} {
		w := expectation{request: client.Request{Annotation: c.set}, mounted: c.mounted, revoked: c.gone}
		if got := keysOf(w.mismatches(c.st)); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// A Secret is refused for many reasons, and "create it" fixes only one of them.
func TestTheHintDependsOnTheFailureReason(t *testing.T) {
	mount := grant.Mount{Kind: grant.KindBucket, Source: "b", Target: "b", Mode: grant.ReadOnly, Secret: "s"}
	const reason = `endpoint-url is not https: use an https:// address`
	for name, c := range map[string]struct {
		code          grant.Code
		message, hint string
	}{
		"a Secret":           {grant.CodeSecretRefused, reason, "b: " + reason + "."},
		"a kind":             {grant.CodeUnsupportedKind, "it is off: turn it on", "b: it is off: turn it on."},
		"without a message":  {grant.CodeSecretRefused, "", remedy(grant.CodeSecretRefused)},
		"one remedy for all": {grant.CodeHeld, "process 7 has it", remedy(grant.CodeHeld)},
	} {
		st := grant.Status{State: grant.StateFailed, Failed: map[string]grant.Code{"b": c.code}, Messages: map[string]string{"b": c.message}}
		err := (&operation{session: &session{}}).checkStatus(expectation{request: client.Request{Annotation: set(t, mount)}}, st)
		if got := hintOf(err, programName); got != c.hint {
			t.Errorf("%s: %q, want %q", name, got, c.hint)
		}
	}
	refusal := &grant.Refusal{Key: "b", Code: grant.CodeSecretRefused, Message: "secret is not the name of a Kubernetes Secret: use lower-case letters"}
	if got := hintOf(refusal, programName); strings.HasPrefix(got, "Make the Secret") {
		t.Errorf("a name that is none: %q", got)
	}
}

func TestNoRevokeHintIfTheCommandRevokesOnFailure(t *testing.T) {
	mount := grant.Mount{Kind: grant.KindHome, Source: "home/ada", Target: "ada"}
	st := grant.Status{State: grant.StateFailed, Failed: map[string]grant.Code{"ada": grant.CodeMountFailed}}
	for _, returns := range []bool{false, true} {
		err := (&operation{session: &session{}}).checkStatus(expectation{request: client.Request{Annotation: set(t, mount)}, mounted: []string{"ada"}, revokesOnFailure: returns}, st)
		if hint := hintOf(err, programName); strings.Contains(hint, "revoke") == returns {
			t.Errorf("returns %v: %q", returns, hint)
		}
	}
}
