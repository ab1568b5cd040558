// Package seam_test checks that the writers of grants and the agent agree on the format. The agent drops what it cannot
// use, so that one bad entry does not affect the others. A field that only one side knows would therefore be lost
// without an error. These tests pass the writer's real output to the agent's real parser.
package seam_test

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

const commit = "3f2a9c0d5b7e41868d0c1f2b3a4d5e6f708192a3"

// owner is the Pod that the cases are for.
func owner() client.PodRef { return client.PodRef{Namespace: "default", Name: "sandbox", UID: "uid-1"} }

// crossing is a grant as a program writes it, and what the agent has to make of it.
// What is wanted is spelled out: derived from the grant, it would change with it.
type crossing struct {
	written grant.Mount
	target  string
	want    plan.Identity
}

// crossings are the cases of every kind. A kind that is new has none, and fails.
func crossings(t *testing.T) map[grant.Kind][]crossing {
	t.Helper()
	bound := func(kind grant.Kind) []crossing {
		return []crossing{
			{
				grant.Mount{UID: "u-" + string(kind), Kind: kind, Source: "home/users/01H-eric", Target: "eric", Mode: grant.ReadWrite, AllowExec: true},
				"eric",
				plan.Identity{Kind: kind, Source: "home/users/01H-eric", Mode: "rw", AllowExec: true},
			},
			{
				grant.Mount{Kind: kind, Source: "home/équipe/データ/𝄞/<&>\"'\u2028\x7f\n.", Target: "team", Mode: grant.ReadOnly},
				"team",
				plan.Identity{Kind: kind, Source: "home/équipe/データ/𝄞/<&>\"'\u2028\x7f\n.", Mode: "ro"},
			},
			{
				// The last white space is part of the folder's name.
				grant.Mount{Kind: kind, Source: "/home/u /", Target: "spaced", Mode: grant.ReadOnly, AllowExec: true},
				"spaced",
				plan.Identity{Kind: kind, Source: "home/u ", Mode: "ro", AllowExec: true},
			},
			{
				grant.Mount{Kind: kind, Source: "a", Target: "revised", Mode: grant.ReadOnly, Revision: "v1", Secret: "some.secret-1"},
				"revised",
				plan.Identity{Kind: kind, Source: "a", Mode: "ro", Revision: "v1", Secret: "some.secret-1"},
			},
		}
	}
	return map[grant.Kind][]crossing{
		grant.KindPlain:        bound(grant.KindPlain),
		grant.KindHome:         bound(grant.KindHome),
		grant.KindSharedFolder: append(bound(grant.KindSharedFolder), datasets(t)...),
		grant.KindNFS:          exports(t),
		grant.KindGit:          repositories(t),
		grant.KindBucket:       buckets(t),
		grant.KindBridge: {{
			grant.Mount{UID: "ponté", Kind: grant.KindBridge, Source: "01HBRIDGE", Target: "laptop", Mode: grant.ReadWrite, Secret: "bridge-01hbridge"},
			"laptop",
			plan.Identity{Kind: grant.KindBridge, Source: "01HBRIDGE", Mode: "rw", Secret: "bridge-01hbridge"},
		}},
		grant.KindEmpty: {{
			grant.Mount{Kind: grant.KindEmpty, Target: "scratch", Mode: grant.CopyOnWrite},
			"scratch",
			plan.Identity{Kind: grant.KindEmpty, Mode: "cow", Size: 4 << 30},
		}, {
			grant.Mount{Kind: grant.KindEmpty, Target: "work", Mode: grant.CopyOnWrite, Workspace: "ada@0a-2", SaveInterval: time.Minute, Takeover: "5f0c", MinRecord: 7},
			"work",
			plan.Identity{Kind: grant.KindEmpty, Mode: "cow", Size: 4 << 30, Workspace: "ada@0a-2"},
		}},
		grant.KindVolume: {{
			grant.Mount{Kind: grant.KindVolume, Source: "ada//papers/", Target: "papers", Mode: grant.ReadWrite},
			"papers",
			plan.Identity{Kind: grant.KindVolume, Source: "ada/papers", Mode: "rw"},
		}},
		grant.KindImage: {{
			grant.Mount{Kind: grant.KindImage, Source: "registry.example:5000/tools:1", Target: "tools", Mode: grant.ReadOnly, AllowExec: true},
			"tools",
			plan.Identity{Kind: grant.KindImage, Source: "registry.example:5000/tools:1", Mode: "ro", AllowExec: true},
		}},
		grant.KindSecret: {{
			grant.Mount{Kind: grant.KindSecret, Source: "ada-keys", Target: "keys", Mode: grant.ReadOnly},
			"keys",
			plan.Identity{Kind: grant.KindSecret, Source: "ada-keys", Mode: "ro", Secret: "ada-keys", Owner: "65534:65534", FileMode: 0o444},
		}, {
			grant.Mount{Kind: grant.KindSecret, Source: "ada-keys", Target: "copied", Mode: grant.ReadOnly, Secret: "copy-1"},
			"copied",
			plan.Identity{Kind: grant.KindSecret, Source: "ada-keys", Mode: "ro", Secret: "copy-1", Owner: "65534:65534", FileMode: 0o444},
		}},
	}
}

// content is what a content comes to, on a deployment that serves everything.
func content(t *testing.T, c datalayer.Content, target string, want plan.Identity) crossing {
	t.Helper()
	l := datalayer.Launch{Pod: owner(), Credentials: true}
	for _, k := range grant.Kinds() {
		l.EnabledKinds = append(l.EnabledKinds, k.Kind)
	}
	got, err := datalayer.ResolveLaunch([]datalayer.Content{c}, l)
	if err != nil || len(got.Mounts) != 1 {
		t.Fatalf("%+v came to %+v, %v", c, got, err)
	}
	return crossing{got.Mounts[0], target, want}
}

func datasets(t *testing.T) []crossing {
	t.Helper()
	return []crossing{
		content(t, datalayer.Content{Name: "Palmer penguins", Type: datalayer.ContentNFS, SubPath: "datasets/manchots/été"},
			"Palmer-penguins", plan.Identity{Kind: grant.KindSharedFolder, Source: "datasets/manchots/été", Mode: "ro"}),
		content(t, datalayer.Content{Target: "scratch", Type: datalayer.ContentNFS, SubPath: "scratch", Mode: grant.ReadWrite},
			"scratch", plan.Identity{Kind: grant.KindSharedFolder, Source: "scratch", Mode: "rw"}),
	}
}

func exports(t *testing.T) []crossing {
	t.Helper()
	return []crossing{
		content(t, datalayer.Content{Target: "climate", Type: datalayer.ContentNFS, Server: "filer.example.org", Path: "/srv/données"},
			"climate", plan.Identity{Kind: grant.KindNFS, Source: "filer.example.org:/srv/données", Mode: "ro"}),
		content(t, datalayer.Content{Target: "six", Type: datalayer.ContentNFS, Server: "2001:db8::7", Path: "/a", Mode: grant.ReadWrite},
			"six", plan.Identity{Kind: grant.KindNFS, Source: "[2001:db8::7]:/a", Mode: "rw"}),
		{
			grant.Mount{Kind: grant.KindNFS, Source: "10.0.0.7:/", Target: "bin", Mode: grant.ReadOnly, AllowExec: true},
			"bin",
			plan.Identity{Kind: grant.KindNFS, Source: "10.0.0.7:/", Mode: "ro", AllowExec: true},
		},
	}
}

func repositories(t *testing.T) []crossing {
	t.Helper()
	return []crossing{
		content(t, datalayer.Content{Target: "tutorial", Type: datalayer.ContentGit, URL: "https://git.example.org/o/r.git", Revision: commit},
			"tutorial", plan.Identity{Kind: grant.KindGit, Source: "https://git.example.org/o/r.git", Mode: "ro", AllowExec: true, Revision: commit}),
		content(t, datalayer.Content{Target: "private", Type: datalayer.ContentGit, URL: "ssh://git@git.example.org:2222/o/r", Revision: commit, Private: true, NoExec: true},
			"private", plan.Identity{Kind: grant.KindGit, Source: "ssh://git@git.example.org:2222/o/r", Mode: "ro", Revision: commit, Secret: datalayer.SecretName(owner(), "private")}),
		{
			grant.Mount{Kind: grant.KindGit, Source: "git@git.example.org:o/r", Target: "short", Mode: grant.ReadWrite, AllowExec: true, Revision: commit},
			"short",
			plan.Identity{Kind: grant.KindGit, Source: "git@git.example.org:o/r", Mode: "ro", AllowExec: true, Revision: commit},
		},
		{
			grant.Mount{Kind: grant.KindSecret, Source: "keys", Target: "ssh", Mode: grant.ReadOnly, Owner: "5:5", FileMode: 0o440, Request: "ada", Missing: "app", SecretVersion: "7"},
			"ssh",
			plan.Identity{Kind: grant.KindSecret, Source: "keys", Mode: "ro", Secret: "keys", Owner: "5:5", FileMode: 0o440},
		},
		{
			grant.Mount{
				Kind: grant.KindGit, Source: "git@git.example.org:o/r", Target: "from-snapshot", Mode: grant.CopyOnWrite, Revision: commit,
				Owner: "2000:50", Size: 1e9, Snapshot: "deps@0a-1", User: "ada",
			},
			"from-snapshot",
			plan.Identity{
				Kind: grant.KindGit, Source: "git@git.example.org:o/r", Mode: "cow", Revision: commit,
				Owner: "2000:50", Size: 954 << 20, Snapshot: "deps@0a-1", User: "ada",
			},
		},
		{
			grant.Mount{Kind: grant.KindGit, Source: "git@git.example.org:o/r", Target: "clone", Mode: grant.CopyOnWrite, Revision: commit, Branch: "fix/a", Depth: 5},
			"clone",
			plan.Identity{Kind: grant.KindGit, Source: "git@git.example.org:o/r", Mode: "cow", Revision: commit, Size: 4 << 30, Branch: "fix/a", Depth: 5},
		},
		{
			grant.Mount{Kind: grant.KindGit, Source: "git@git.example.org:o/r", Target: "pointers", Mode: grant.ReadOnly, Revision: commit, LFSPointers: true},
			"pointers",
			plan.Identity{Kind: grant.KindGit, Source: "git@git.example.org:o/r", Mode: "ro", Revision: commit, LFSPointers: true},
		},
	}
}

func buckets(t *testing.T) []crossing {
	t.Helper()
	return []crossing{
		content(t, datalayer.Content{Target: "taxi", Type: datalayer.ContentS3, Bucket: "my-bucket", Prefix: "/year=2020/été/"},
			"taxi", plan.Identity{Kind: grant.KindBucket, Source: "my-bucket/year=2020/été", Mode: "ro", Secret: datalayer.SecretName(owner(), "taxi")}),
		content(t, datalayer.Content{Target: "all", Type: datalayer.ContentS3, Bucket: "my-bucket", Mode: grant.ReadWrite},
			"all", plan.Identity{Kind: grant.KindBucket, Source: "my-bucket", Mode: "rw", Secret: datalayer.SecretName(owner(), "all")}),
		content(t, datalayer.Content{Target: "spaced", Type: datalayer.ContentS3, Bucket: "b", Prefix: "a /"},
			"spaced", plan.Identity{Kind: grant.KindBucket, Source: "b/a ", Mode: "ro", Secret: datalayer.SecretName(owner(), "spaced")}),
		{
			grant.Mount{Kind: grant.KindBucket, Source: "b/p", Target: "tools", Mode: grant.ReadOnly, AllowExec: true, Secret: "s3-session.abc", Owner: "2000:50"},
			"tools",
			plan.Identity{Kind: grant.KindBucket, Source: "b/p", Mode: "ro", AllowExec: true, Secret: "s3-session.abc", Owner: "2000:50"},
		},
	}
}

// all are the cases of every kind, each with a target of its own, so that they fit
// into one set.
func all(t *testing.T) []crossing {
	t.Helper()
	var out []crossing
	cases := crossings(t)
	for i, k := range grant.Kinds() {
		if len(cases[k.Kind]) == 0 {
			t.Errorf("the kind %q has no case: add what has to arrive at the agent", k.Kind)
		}
		for j, c := range cases[k.Kind] {
			prefix := fmt.Sprintf("k%d-%d-", i, j)
			c.written.Target, c.target = prefix+c.written.Target, prefix+c.target
			out = append(out, c)
		}
	}
	return out
}

func written(cases []crossing) []grant.Mount {
	var mounts []grant.Mount
	for _, c := range cases {
		mounts = append(mounts, c.written)
	}
	return mounts
}

// serving is the policy of an agent that serves everything.
func serving() plan.Policy {
	pol := plan.Policy{Credentials: true, EnabledKinds: map[grant.Kind]bool{}}
	for _, k := range grant.Kinds() {
		pol.EnabledKinds[k.Kind] = true
	}
	return pol
}

// arrives reports what of the cases is not in what the agent reads of an annotation.
func arrives(t *testing.T, cases []crossing, annotation, hash string) {
	t.Helper()
	p := plan.Build(grant.Decode(annotation), serving())
	if p.SetRefusal != nil || len(p.Refused) > 0 || p.Hash != hash || len(p.Mounts) != len(cases) {
		t.Errorf("%d of %d grants arrived under %q, want %q: whole %v, refused %v", len(p.Mounts), len(cases), p.Hash, hash, p.SetRefusal, p.Refused)
	}
	for _, c := range cases {
		i := slices.IndexFunc(p.Mounts, func(m plan.Mount) bool { return m.Target() == c.target })
		if i < 0 {
			t.Errorf("%s: it did not arrive", c.target)
			continue
		}
		m := p.Mounts[i]
		info, _ := c.want.Kind.Info()
		if c.want.Mode == grant.CopyOnWrite {
			info.ReadOnly, info.Delivery = false, grant.DeliveryOverlay
		}
		if m.Identity() != c.want {
			t.Errorf("%s arrived as %#v, want %#v", c.target, m.Identity(), c.want)
		}
		if interval, takeover := m.WorkspaceSettings(); takeover != c.written.Takeover || c.written.SaveInterval != 0 && interval != c.written.SaveInterval {
			t.Errorf("%s arrived with the save interval %s and the takeover %q", c.target, interval, takeover)
		}
		if m.MinRecord() != c.written.MinRecord {
			t.Errorf("%s arrived with the minimum record %d", c.target, m.MinRecord())
		}
		if m.NoExec() == c.want.AllowExec || m.ReadOnly() != (info.ReadOnly || c.want.Mode == grant.ReadOnly) ||
			m.Identity().Delivery() != info.Delivery || m.CreatesSource() != info.CreatesSource || m.Source() != c.want.Source {
			t.Errorf("%s is mounted otherwise than it was granted", c.target)
		}
	}
}

func TestAClientsGrantReachesTheAgentUnchanged(t *testing.T) {
	cases := all(t)
	annotation, err := grant.Encode(written(cases))
	if err != nil {
		t.Fatal(err)
	}
	arrives(t, cases, annotation, grant.Decode(annotation).Hash)
	for _, c := range cases { // each alone: another cannot hide its loss
		annotation, err := grant.Encode([]grant.Mount{c.written})
		if err != nil {
			t.Fatal(err)
		}
		arrives(t, []crossing{c}, annotation, grant.Decode(annotation).Hash)
	}
}

// The table is of use for the fields that it fills in. One that is added to the
// grant has to be in it, and in the identity, or be named here as of no effect.
func TestEveryFieldOfAGrantIsInTheTableAndInTheIdentity(t *testing.T) {
	of := reflect.TypeFor[grant.Mount]()
	identity := reflect.TypeFor[plan.Identity]()
	cases := all(t)
	for i := range of.NumField() {
		field := of.Field(i)
		if !field.IsExported() {
			continue
		}
		values := map[any]bool{}
		for _, c := range cases {
			values[reflect.ValueOf(c.written).Field(i).Interface()] = true
		}
		if len(values) < 2 {
			t.Errorf("%s is the same in every case", field.Name)
		}
		_, known := identity.FieldByName(field.Name)
		if apart := []string{"UID", "Target", "Request", "Missing", "SaveInterval", "Takeover", "MinRecord", "SecretVersion"}; !known && !slices.Contains(apart, field.Name) {
			t.Errorf("%s is no part of what the agent goes by", field.Name)
		}
	}
}

// A member that the reader does not know would be passed over. So each that is
// written is spoilt: the reader has to notice. The uid is the writer's own.
func TestTheAgentReadsEveryFieldThatAClientWrites(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range all(t) {
		text, err := grant.Encode([]grant.Mount{c.written})
		if err != nil {
			t.Fatal(err)
		}
		var annotation struct {
			Hash   string           `json:"hash"`
			Mounts []map[string]any `json:"mounts"`
		}
		strict := json.NewDecoder(strings.NewReader(text))
		strict.DisallowUnknownFields()
		if err := strict.Decode(&annotation); err != nil {
			t.Fatalf("the annotation has more than a hash and mounts: %v", err)
		}
		for member, value := range annotation.Mounts[0] {
			seen[member] = true
			annotation.Mounts[0][member] = []int{7} // the type of no member
			spoilt, err := json.Marshal(annotation)
			if err != nil {
				t.Fatal(err)
			}
			annotation.Mounts[0][member] = value
			refused := len(plan.Build(grant.Decode(string(spoilt)), serving()).Refused) == 1
			if refused == (member == "uid") {
				t.Errorf("%s: %q spoilt: refused %v", c.target, member, refused)
			}
		}
	}
	if want := reflect.TypeFor[plan.Identity]().NumField() + 8; len(seen) != want {
		t.Errorf("the cases write %d different members, want %d: %v", len(seen), want, seen)
	}
}

// A launch decides by this whether it needs a Pod of its own, before any agent is
// asked: it has to be what the agent would report.
func TestClientAndAgentRefuseTheSameContentsWithTheSameCodes(t *testing.T) {
	contents := []datalayer.Content{
		{Target: "git", Type: datalayer.ContentGit, URL: "https://h/r", Revision: commit},
		{Target: "private", Type: datalayer.ContentGit, URL: "https://h/r", Revision: commit, Private: true},
		{Target: "folder", Type: datalayer.ContentNFS, SubPath: "a"},
		{Target: "export", Type: datalayer.ContentNFS, Server: "h", Path: "/a"},
		{Target: "bucket", Type: datalayer.ContentS3, Bucket: "b"},
	}
	everything := datalayer.Launch{Pod: owner(), Credentials: true}
	for _, k := range grant.Kinds() {
		everything.EnabledKinds = append(everything.EnabledKinds, k.Kind)
	}
	whole, err := datalayer.ResolveLaunch(contents, everything)
	if err != nil {
		t.Fatal(err)
	}
	for bits := range 1 << (len(everything.EnabledKinds) + 1) {
		l, pol := datalayer.Launch{Pod: owner()}, plan.Policy{EnabledKinds: map[grant.Kind]bool{}}
		for i, k := range everything.EnabledKinds {
			if bits&(1<<i) != 0 {
				l.EnabledKinds = append(l.EnabledKinds, k)
				pol.EnabledKinds[k] = true
			}
		}
		l.Credentials = bits>>len(everything.EnabledKinds) != 0
		pol.Credentials = l.Credentials
		got, err := datalayer.ResolveLaunch(contents, l)
		if err != nil {
			t.Fatal(err)
		}
		refused := map[string]grant.Code{}
		for _, u := range got.Unsupported {
			refused[u.Refusal.Key] = u.Refusal.Code
		}
		p := plan.Build(grant.Set{Mounts: whole.Mounts}, pol)
		if len(p.Refused) != len(refused) || len(p.Mounts) != len(got.Mounts) {
			t.Errorf("serving %q, Secrets %v: the operator refuses %v, the agent %v", l.EnabledKinds, l.Credentials, refused, p.Refused)
		}
		for _, r := range p.Refused {
			if refused[r.Key] != r.Code {
				t.Errorf("serving %q, Secrets %v: %s is %q for the operator and %q for the agent", l.EnabledKinds, l.Credentials, r.Key, refused[r.Key], r.Code)
			}
		}
	}
}
