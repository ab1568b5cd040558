package datalayer_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
)

const commit = "3f2a9c0d5b7e41868d0c1f2b3a4d5e6f708192a3"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// everything is a launch on a deployment that serves every kind.
func everything() datalayer.Launch {
	l := datalayer.Launch{Pod: client.PodRef{Namespace: "default", Name: "p", UID: "uid-1"}, Credentials: true}
	for _, k := range grant.Kinds() {
		l.EnabledKinds = append(l.EnabledKinds, k.Kind)
	}
	return l
}

func repository(target string) datalayer.Content {
	return datalayer.Content{Target: target, Type: datalayer.ContentGit, URL: "https://git.example.org/o/r.git", Revision: commit}
}

func dataset(target string) datalayer.Content {
	return datalayer.Content{Target: target, Type: datalayer.ContentNFS, SubPath: "datasets/" + target}
}

func export(target string) datalayer.Content {
	return datalayer.Content{Target: target, Type: datalayer.ContentNFS, Server: "filer.example.org", Path: "/srv/" + target}
}

func bucket(target string) datalayer.Content {
	return datalayer.Content{Target: target, Type: datalayer.ContentS3, Bucket: "b", Prefix: target}
}

func granted(t *testing.T, l datalayer.Launch, contents ...datalayer.Content) []grant.Mount {
	t.Helper()
	got, err := datalayer.ResolveLaunch(contents, l)
	must(t, err)
	if len(got.Unsupported) > 0 || len(got.Mounts) != len(contents) {
		t.Fatalf("%d contents came to %+v", len(contents), got)
	}
	return got.Mounts
}

func TestEveryTypeOfContentBecomesAGrantOfItsKind(t *testing.T) {
	l := everything()
	private := repository("private")
	private.Private = true
	got := granted(t, l, repository("tutorial"), private, dataset("penguins"), export("climate"), bucket("taxi"))
	for i, want := range []grant.Mount{
		{Kind: grant.KindGit, Source: "https://git.example.org/o/r.git", Target: "tutorial", AllowExec: true, Revision: commit},
		{Kind: grant.KindGit, Source: "https://git.example.org/o/r.git", Target: "private", AllowExec: true, Revision: commit, Secret: datalayer.SecretName(l.Pod, "private")},
		{Kind: grant.KindSharedFolder, Source: "datasets/penguins", Target: "penguins"},
		{Kind: grant.KindNFS, Source: "filer.example.org:/srv/climate", Target: "climate"},
		{Kind: grant.KindBucket, Source: "b/taxi", Target: "taxi", Secret: datalayer.SecretName(l.Pod, "taxi")},
	} {
		want.Mode = grant.ReadOnly
		if got[i] != want {
			t.Errorf("%+v, want %+v", got[i], want)
		}
	}
}

func TestAPrefixIsJoinedOntoItsBucketAndKeepsTheWhiteSpaceInsideIt(t *testing.T) {
	for prefix, want := range map[string]string{
		"":            "b",
		"/":           "b",
		"p/q/":        "b/p/q",
		"/p//q":       "b/p/q",
		" p ":         "b/p",
		"été/データ":     "b/été/データ",
		"a b /":       "b/a b ",
		"x=1/y=2%20/": "b/x=1/y=2%20",
	} {
		c := bucket("t")
		c.Prefix = prefix
		if got := granted(t, everything(), c)[0].Source; got != want {
			t.Errorf("prefix %q: %q, want %q", prefix, got, want)
		}
	}
}

func TestAnExportIsThatOfTheServerThatIsNamed(t *testing.T) {
	for _, c := range []struct{ server, path, want string }{
		{"filer", "/", "filer:/"},
		{"10.0.0.7", "/srv//data/", "10.0.0.7:/srv/data"},
		{"2001:db8::7", "/a", "[2001:db8::7]:/a"},
		{"[2001:db8::7]", "/a", "[2001:db8::7]:/a"},
		{"filer", "/a:/b", "filer:/a:/b"},
		{"filer:/private", "/a", ""},
		{"filer/a", "/a", ""},
		{"fi ler", "/a", ""},
		{"filer", "a", ""},
		{"filer", "", ""},
		{"filer", "/a/../b", ""},
		{"filer", "/a,rw", ""},
	} {
		content := datalayer.Content{Target: "t", Type: datalayer.ContentNFS, Server: c.server, Path: c.path}
		got, err := datalayer.ResolveLaunch([]datalayer.Content{content}, everything())
		switch {
		case c.want == "" && err == nil:
			t.Errorf("%q %q: granted as %q", c.server, c.path, got.Mounts[0].Source)
		case c.want != "" && (err != nil || got.Mounts[0].Source != c.want):
			t.Errorf("%q %q: %+v, %v, want %q", c.server, c.path, got.Mounts, err, c.want)
		}
	}
}

func TestPermissionsNarrowAndNeverWiden(t *testing.T) {
	for _, c := range []struct{ content, launch, want grant.Mode }{
		{"", "", "ro"},
		{"", "rw", "ro"},
		{"", "ro", "ro"},
		{"ro", "", "ro"},
		{"ro", "rw", "ro"},
		{"ro", "ro", "ro"},
		{"rw", "", "rw"},
		{"rw", "rw", "rw"},
		{"rw", "ro", "ro"},
		{" RW ", "", "rw"},
		{"rw", "RO", "ro"},
	} {
		l := everything()
		l.Mode = c.launch
		for _, content := range []datalayer.Content{dataset("t"), export("t"), bucket("t"), repository("t")} {
			content.Mode = c.content
			want := c.want
			if content.Type == datalayer.ContentGit {
				want = grant.ReadOnly
			}
			got := granted(t, l, content)[0]
			if got.Mode != want {
				t.Errorf("%s: content %q and launch %q: %q", content.Type, c.content, c.launch, got.Mode)
			}
			if got.AllowExec != (content.Type == datalayer.ContentGit) {
				t.Errorf("%s: allow_exec %v", content.Type, got.AllowExec)
			}
			content.NoExec = true
			if granted(t, l, content)[0].AllowExec {
				t.Errorf("%s: executable although the content forbids it", content.Type)
			}
		}
	}
}

// badFields are the fields that are refused, sorted.
func badFields(t *testing.T, err error) []string {
	t.Helper()
	var bad *datalayer.ContentError
	if !errors.As(err, &bad) {
		t.Fatalf("%v is no ContentError", err)
	}
	var fields []string
	for _, p := range bad.Problems {
		fields = append(fields, p.Field)
		if p.Message == "" || !slices.ContainsFunc(grant.Codes(), func(c grant.CodeInfo) bool { return c.Code == p.Code }) {
			t.Errorf("%+v", p)
		}
		if !strings.Contains(err.Error(), p.Field+": "+p.Message) {
			t.Errorf("%v does not name %s", err, p.Field)
		}
	}
	slices.Sort(fields)
	return fields
}

func TestEachBadContentIsListedWithItsFirstProblem(t *testing.T) {
	for name, c := range map[string]struct {
		content datalayer.Content
		want    string
	}{
		"nothing in it":               {datalayer.Content{}, "the type must"},
		"an unknown type":             {datalayer.Content{Name: "a", Type: "smb"}, "the type must"},
		"a type in capitals":          {datalayer.Content{Name: "a", Type: "Git"}, "the type must"},
		"an empty repository":         {datalayer.Content{Name: "a", Type: "git"}, "source"},
		"a branch":                    {datalayer.Content{Name: "a", Type: "git", URL: "https://h/r", Revision: "main"}, "revision"},
		"a short commit":              {datalayer.Content{Name: "a", Type: "git", URL: "https://h/r", Revision: commit[:39]}, "revision"},
		"two fields wrong":            {datalayer.Content{Name: "a", Type: "git", URL: "file:///etc", Revision: "HEAD"}, "source"},
		"every field wrong":           {datalayer.Content{Target: "/", Type: "git", URL: "x", Revision: "x", Mode: "x"}, "mode"},
		"neither claim nor server":    {datalayer.Content{Name: "a", Type: "nfs"}, "subPath"},
		"a sub-path that leads out":   {datalayer.Content{Name: "a", Type: "nfs", SubPath: "data/../home"}, "segment"},
		"a path of no server":         {datalayer.Content{Name: "a", Type: "nfs", Path: "/srv"}, "both server and path"},
		"a claim and a server":        {datalayer.Content{Name: "a", Type: "nfs", Server: "h", Path: "/a", SubPath: "b"}, "either subPath"},
		"a server and a path wrong":   {datalayer.Content{Name: "a", Type: "nfs", Server: "h h", Path: "a"}, "source"},
		"a private export":            {datalayer.Content{Name: "a", Type: "nfs", Server: "h", Path: "/a", Private: true}, "private"},
		"no bucket":                   {datalayer.Content{Name: "a", Type: "s3", Prefix: "p"}, "the bucket is empty"},
		"a bucket with a prefix":      {datalayer.Content{Name: "a", Type: "s3", Bucket: "b/p"}, "has a slash"},
		"a bucket and a prefix wrong": {datalayer.Content{Name: "a", Type: "s3", Bucket: "s3://b", Prefix: "../c"}, "has a slash"},
		"fields of another type": {
			datalayer.Content{Name: "a", Type: "s3", Bucket: "b", URL: "https://h/r", Revision: commit, Server: "h", Path: "/p", SubPath: "s"},
			"fields of the type",
		},
		"fields of a bucket": {datalayer.Content{Name: "a", Type: "git", URL: "https://h/r", Revision: commit, Bucket: "b", Prefix: "p"}, "fields of the type \"s3\""},
		"an unknown mode":    {datalayer.Content{Name: "a", Type: "nfs", SubPath: "s", Mode: "wr"}, "mode"},
	} {
		// The second of two, so that its number is in the field.
		got, err := datalayer.ResolveLaunch([]datalayer.Content{dataset("good"), c.content}, everything())
		if fields := badFields(t, err); !slices.Equal(fields, []string{"contents[1]"}) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
		if len(got.Mounts)+len(got.Secrets)+len(got.Unsupported) != 0 {
			t.Errorf("%s: granted %+v", name, got)
		}
	}
	l := everything()
	l.Mode = "readwrite"
	_, err := datalayer.ResolveLaunch([]datalayer.Content{{Type: "git"}, dataset("good"), {Type: "s3"}}, l)
	want := []string{"contents[0]", "contents[2]", "launch.mode"}
	if fields := badFields(t, err); !slices.Equal(fields, want) {
		t.Errorf("%v, want %v", fields, want)
	}
}

func TestAProblemNeverRepeatsACredential(t *testing.T) {
	for _, c := range []datalayer.Content{
		{Name: "a", Type: "git", URL: "https://user:hunter2@h/r", Revision: commit},
		{Name: "a", Type: "git", URL: "https://h/r", Revision: "https://user:hunter2@h"},
		{Name: "a", Type: "nfs", Server: "user:hunter2@h", Path: "/a"},
		{Name: "a", Type: "nfs", Server: "h", Path: "user:hunter2@h"},
		{Name: "a", Type: "nfs", SubPath: "user:hunter2@h/.."},
		{Name: "a", Type: "s3", Bucket: "AKIA:hunter2@b"},
		{Name: "a", Type: "s3", Bucket: "b", Prefix: "../k?token=hunter2"},
		{Name: "a", Type: "https://user:hunter2@h"},
		{Name: "hunter2/é", Type: "nfs", SubPath: "s"},
		{Target: "user:hunter2@h", Type: "nfs", SubPath: "s"},
		{Name: "a", Type: "nfs", SubPath: "s", Mode: "hunter2"},
		{Name: "a", Type: "nfs", SubPath: "s", URL: "https://user:hunter2@h"},
	} {
		_, err := datalayer.ResolveLaunch([]datalayer.Content{c}, everything())
		if err == nil || strings.Contains(fmt.Sprintf("%v %+v", err, err), "hunter2") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestANameBecomesAValidTargetOrIsRefused(t *testing.T) {
	for name, want := range map[string]string{
		"penguins":               "penguins",
		" NYC Taxi (2020) ":      "NYC-Taxi--2020",
		"a.b_c-d":                "a.b_c-d",
		".hidden":                "hidden",
		"--flag":                 "flag",
		"_x":                     "_x",
		"a@b":                    "a-b",
		strings.Repeat("a", 127): strings.Repeat("a", 127),
		strings.Repeat("a", 128): "",
		"":                       "",
		" ":                      "",
		"...":                    "",
		"!!!":                    "",
		"a/b":                    "",
		"../etc":                 "",
		"a\\b":                   "",
		"a\nb":                   "",
		"a\x00b":                 "",
		"données":                "",
		"データ 1":                  "",
		"\xff":                   "",
	} {
		c := dataset("x")
		c.Name, c.Target = name, ""
		got, err := datalayer.ResolveLaunch([]datalayer.Content{c}, everything())
		if want == "" {
			if fields := badFields(t, err); !slices.Equal(fields, []string{"contents[0]"}) {
				t.Errorf("%q: %v", name, fields)
			}
			continue
		}
		if err != nil || got.Mounts[0].Target != want || got.Mounts[0].UID != strings.TrimSpace(name) {
			t.Errorf("%q: %+v, %v, want %q", name, got.Mounts, err, want)
		}
	}
	// A target that is given is taken as it is, and so the name may be anything.
	c := dataset("x")
	c.Name, c.Target = "データ", " data "
	if got := granted(t, everything(), c)[0]; got.Target != "data" || got.UID != "データ" {
		t.Errorf("%+v", got)
	}
	c.Target = "a b"
	_, err := datalayer.ResolveLaunch([]datalayer.Content{c}, everything())
	if fields := badFields(t, err); !slices.Equal(fields, []string{"contents[0]"}) {
		t.Error(fields)
	}
}

// Of equal targets a set has the first alone: the second would be missing from the
// sandbox without a word.
func TestTwoContentsOfOneTargetAreRefused(t *testing.T) {
	named := dataset("x")
	named.Name, named.Target = "my data", ""
	_, err := datalayer.ResolveLaunch([]datalayer.Content{dataset("a"), dataset("my-data"), named, bucket("a")}, everything())
	if fields := badFields(t, err); !slices.Equal(fields, []string{"contents[2]", "contents[3]"}) {
		t.Errorf("%v", fields)
	}
	l := everything()
	l.Mounts = []grant.Mount{home("ada")}
	_, err = datalayer.ResolveLaunch([]datalayer.Content{dataset("b"), dataset("ada")}, l)
	if fields := badFields(t, err); !slices.Equal(fields, []string{"contents[1]"}) {
		t.Errorf("beside a home folder: %v", fields)
	}
}

func TestAnUnsupportedContentIsReturnedToTheCaller(t *testing.T) {
	l := everything()
	private := repository("private")
	private.Private = true
	contents := []datalayer.Content{repository("public"), dataset("data"), export("export"), bucket("bucket"), private}
	for name, c := range map[string]struct {
		serves      []grant.Kind
		credentials bool
		mounts      []string
		codes       map[string]grant.Code
	}{
		"binds alone": {
			[]grant.Kind{grant.KindSharedFolder},
			true,
			[]string{"data"},
			map[string]grant.Code{"public": grant.CodeUnsupportedKind, "export": grant.CodeUnsupportedKind, "bucket": grant.CodeProcessUnsupported, "private": grant.CodeUnsupportedKind},
		},
		"all but Secrets": {
			l.EnabledKinds, false,
			[]string{"public", "data", "export"},
			map[string]grant.Code{"bucket": grant.CodeSecretRefused, "private": grant.CodeSecretRefused},
		},
		"all": {l.EnabledKinds, true, []string{"public", "data", "export", "bucket", "private"}, nil},
	} {
		l.EnabledKinds, l.Credentials = c.serves, c.credentials
		got, err := datalayer.ResolveLaunch(contents, l)
		must(t, err)
		var mounts []string
		for _, m := range got.Mounts {
			mounts = append(mounts, m.Target)
		}
		if !slices.Equal(mounts, c.mounts) || len(got.Unsupported) != len(c.codes) {
			t.Errorf("%s: %+v", name, got)
		}
		for _, u := range got.Unsupported {
			if u.Refusal.Code != c.codes[u.Refusal.Key] || contents[u.Index].Target != u.Refusal.Key || u.Refusal.Message == "" || u.Kind == "" {
				t.Errorf("%s: %+v", name, u)
			}
		}
		for _, s := range got.Secrets {
			if !slices.Contains(mounts, s.Target) {
				t.Errorf("%s: a Secret for what is not granted: %+v", name, s)
			}
		}
	}
}

func TestASecretOfAContentIsNamedAfterItsPodAndItsTarget(t *testing.T) {
	l := everything()
	private := repository("Private_1")
	private.Private = true
	got, err := datalayer.ResolveLaunch([]datalayer.Content{repository("public"), private, bucket("b")}, l)
	must(t, err)
	if len(got.Secrets) != 2 || got.Secrets[0].Name != got.Mounts[1].Secret || got.Secrets[1].Name != got.Mounts[2].Secret {
		t.Errorf("%+v", got)
	}
	other := l
	other.Pod.UID = "uid-2"
	again, err := datalayer.ResolveLaunch([]datalayer.Content{private}, l)
	must(t, err)
	elsewhere, err := datalayer.ResolveLaunch([]datalayer.Content{private}, other)
	must(t, err)
	if again.Secrets[0].Name != got.Secrets[0].Name || elsewhere.Secrets[0].Name == got.Secrets[0].Name || got.Secrets[0].Name == got.Secrets[1].Name {
		t.Errorf("%+v, again %+v, elsewhere %+v", got.Secrets, again.Secrets, elsewhere.Secrets)
	}
	l.Pod.UID = ""
	if got, err := datalayer.ResolveLaunch([]datalayer.Content{private}, l); err == nil {
		t.Errorf("without a uid: %+v", got)
	}
	granted(t, l, repository("public"))
}

func TestAContentIsACopyOnlyIfTheLaunchAndTheDeploymentAllowIt(t *testing.T) {
	content, launch := repository("app"), everything()
	content.Mode, content.Size = grant.CopyOnWrite, 1<<30
	if m := granted(t, launch, content)[0]; m.Mode != grant.CopyOnWrite || m.Size != content.Size {
		t.Errorf("got %+v", m)
	}
	launch.EnabledKinds = []grant.Kind{grant.KindGit}
	if got, err := datalayer.ResolveLaunch([]datalayer.Content{content}, launch); err != nil || len(got.Unsupported) != 1 {
		t.Errorf("without the mode: %+v, %v", got, err)
	}
	launch.Mode = grant.ReadOnly
	if m := granted(t, launch, content)[0]; m.Mode != grant.ReadOnly || m.Size != 0 {
		t.Errorf("for a read-only launch: %+v", m)
	}
	content = bucket("data")
	content.Mode = grant.CopyOnWrite
	if _, err := datalayer.ResolveLaunch([]datalayer.Content{content}, everything()); err == nil {
		t.Error("a copy of a bucket is accepted")
	}
}
