package v1alpha1_test

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

const commit = "3f786850e387550fdab836ed7e6dc881de23001b"

func parse[T any](t *testing.T, text string) (value T) {
	t.Helper()
	if err := yaml.UnmarshalStrict([]byte(strings.ReplaceAll(text, "COMMIT", commit)), &value); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return value
}

func TestAMountAndItsEntryConvertIntoEachOther(t *testing.T) {
	const label = "$(metadata.labels['example.org/team'])"
	for text, want := range map[string]grant.Mount{
		`home: {path: a/b}, owner: "1:2"`:          {Kind: "files", Source: "a/b", Mode: "rw", Owner: "1:2"},
		`home: {path: a}, readOnly: true`:          {Kind: "files", Source: "a", Mode: "ro"},
		`sharedFolder: {path: a}`:                  {Kind: "shared-folder", Source: "a", Mode: "ro"},
		`sharedFolder: {path: a}, readOnly: false`: {Kind: "shared-folder", Source: "a", Mode: "rw"},
		`sharedFolder: {path: a}, copyOnWrite: {}`: {Kind: "shared-folder", Source: "a", Mode: "cow"},
		`nfs: {server: "[::1]", path: /a}`:         {Kind: "nfs", Source: "[::1]:/a", Mode: "rw"},
		`bucket: {name: a, prefix: b/c}`:           {Kind: "cloud-storage", Source: "a/b/c", Mode: "rw"},
		`bucket: {name: a, secretName: s}`:         {Kind: "cloud-storage", Source: "a", Mode: "rw", Secret: "s"},
		`bridge: {uid: a, secretName: s}`:          {Kind: "local-bridge", Source: "a", Mode: "rw", Secret: "s"},
		`secret: {name: a, defaultMode: 0440}`:     {Kind: "secret", Source: "a", Mode: "ro", FileMode: 0o440},
		`image: {reference: "a:1"}`:                {Kind: "image", Source: "a:1", Mode: "ro"},
		`empty: {}`:                                {Kind: "empty", Mode: "cow"},

		`persistentVolumeClaim: {claimName: "` + label + `", subPath: b}`: {Kind: "volume", Source: label + "/b", Mode: "rw"},
		`git: {url: "git@a:b", commit: COMMIT, branch: main, depth: 1, secretName: s}, copyOnWrite: {size: 1.5Gi}`: {
			Kind: "git", Source: "git@a:b", Mode: "cow", Revision: commit, Branch: "main", Depth: 1, Secret: "s", Size: 1536 << 20,
		},
	} {
		m := parse[v1alpha1.Mount](t, "{target: t, allowExec: false, "+text+"}")
		want.Target = "t"
		if m.Grant() != want || !equality.Semantic.DeepEqual(v1alpha1.MountOf(want), m) {
			t.Errorf("%s is %+v, and converts back to %+v", text, m.Grant(), v1alpha1.MountOf(want))
		}
	}
}

func TestEveryKindHasAMember(t *testing.T) {
	for _, info := range grant.Kinds() {
		m := v1alpha1.MountOf(grant.Mount{Kind: info.Kind, AllowExec: true})
		text, _ := json.Marshal(m)
		if !strings.HasPrefix(string(text), `{"`+info.Kind.Name()+`":`) || info.Kind != grant.KindPlain && m.Grant().Kind != info.Kind {
			t.Errorf("the kind %q becomes %s", info.Kind, text)
		}
	}
}

func TestACopyTakesItsBaseAndItsSizeFromTheSnapshot(t *testing.T) {
	var s v1alpha1.MountSnapshot
	s.Name, s.Status.StoreID, s.Status.CopySize = "deps", "1", new(resource.MustParse("1Gi"))
	s.Status.Base = v1alpha1.BaseOf(grant.Base{Kind: grant.KindGit, Source: "git@a:b", Revision: commit, Depth: 1}, "keys")
	want := grant.Mount{Kind: "git", Source: "git@a:b", Revision: commit, Target: "t", Mode: "cow", AllowExec: true, Secret: "keys", Size: 1 << 30, Snapshot: "deps@1"}
	m := parse[v1alpha1.Mount](t, "{target: t, snapshot: {name: deps}}")
	if got, err := grant.Clean(m.FromSnapshot(&s)); got != want {
		t.Errorf("the copy is %+v, %v", got, err)
	}
	if _, err := grant.Clean(m.Grant()); err == nil {
		t.Error("a copy without its base can be granted")
	}
	m = parse[v1alpha1.Mount](t, "{target: t, snapshot: {name: deps, secretName: own}, copyOnWrite: {size: 2Gi}}")
	want.Secret, want.Size = "own", 2<<30
	if m.FromSnapshot(&s) != want || !equality.Semantic.DeepEqual(v1alpha1.MountOf(want), m) {
		t.Errorf("the copy is %+v, and converts back to %+v", m.FromSnapshot(&s), v1alpha1.MountOf(want))
	}
}

func TestEveryCodeHasOneCamelCaseReason(t *testing.T) {
	camelCase, count := regexp.MustCompile(`^([A-Z][a-z]+)+$`), map[grant.Code]int{}
	for _, info := range v1alpha1.Reasons() {
		if !camelCase.MatchString(info.Reason) || info.Meaning != v1alpha1.Explain(info.Reason).Meaning {
			t.Errorf("%s is not CamelCase, or is listed twice", info.Reason)
		}
		for _, code := range info.Codes {
			count[code]++
		}
	}
	for _, info := range grant.Codes() {
		pending := v1alpha1.Explain(v1alpha1.ReasonOf(info.Code)).State == v1alpha1.MountPending
		if count[info.Code] != 1 || pending != info.Transient {
			t.Errorf("%s has %d reasons, pending: %t", info.Code, count[info.Code], pending)
		}
	}
	if reason := v1alpha1.ReasonOf("of a later agent"); reason != v1alpha1.ReasonMountFailed {
		t.Errorf("an unknown code has the reason %s", reason)
	}
}

func TestAUserIDDependsOnTheAuthorAndTheUserOnly(t *testing.T) {
	id := func(text string) string { return parse[v1alpha1.Access](t, text).UserID() }
	if id("{author: {name: ada}}") != id("{author: {name: ada, groups: [a]}, user: ada, policy: p}") {
		t.Error("an author has two IDs")
	}
	seen := map[string]bool{"": true} // that of an Operator's entries
	for _, text := range []string{"{}", "{user: ada}", "{user: bob}", "{author: {name: ada}}", "{author: {name: bob}}"} {
		if seen[id(text)] {
			t.Errorf("%s shares its ID", text)
		}
		seen[id(text)] = true
	}
}
