package policy_test

import (
	"cmp"
	"os"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func policyOf(rules ...v1alpha1.Rule) *v1alpha1.MountPolicy {
	p := &v1alpha1.MountPolicy{Spec: v1alpha1.MountPolicySpec{Allow: rules}}
	p.Name = "researchers"
	return p
}

// ruleFor returns the rule with a pattern that is written like a source of its kind.
func ruleFor(kind grant.Kind, pattern string) v1alpha1.Rule {
	name, path := v1alpha1.SplitName(pattern)
	server, export, _ := strings.Cut(pattern, ":/")
	return map[grant.Kind]v1alpha1.Rule{
		grant.KindHome:         {Home: &v1alpha1.PathRule{Path: pattern}},
		grant.KindSharedFolder: {SharedFolder: &v1alpha1.PathRule{Path: pattern}},
		grant.KindNFS:          {NFS: &v1alpha1.NFSRule{Server: server, Path: "/" + export}},
		grant.KindGit:          {Git: &v1alpha1.GitRule{URL: pattern}},
		grant.KindBucket:       {Bucket: &v1alpha1.BucketRule{Name: name, Prefix: path}},
		grant.KindSecret:       {Secret: &v1alpha1.SecretRule{Name: pattern}},
		grant.KindVolume:       {PersistentVolumeClaim: &v1alpha1.PersistentVolumeClaimRule{ClaimName: name, SubPath: path}},
		grant.KindImage:        {Image: &v1alpha1.ImageRule{Reference: pattern}},
	}[kind]
}

// allows reports whether a source is valid, and allowed by a rule with the pattern.
func allows(kind grant.Kind, pattern, source string, vars policy.Variables) bool {
	m, err := grant.Clean(grant.Mount{Kind: kind, Source: source, Target: "t", Mode: grant.ReadOnly, Revision: strings.Repeat("a", 40)})
	_, refusal := policy.Check(policyOf(ruleFor(kind, pattern)), vars, policy.Request{Mount: m})
	return err == nil && refusal == nil
}

func parse[T any](t *testing.T, text string) (value T) {
	t.Helper()
	if err := yaml.UnmarshalStrict([]byte(text), &value); err != nil {
		t.Fatal(err)
	}
	return value
}

func TestAPatternMatchesItsSourcesInAnySpellingAndNoOthers(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	vars := policy.Variables{User: "ada", Namespace: "red", Labels: map[string]string{"example.org/team": "owls"}}
	for _, c := range []struct {
		kind                      grant.Kind
		pattern, allowed, refused string
	}{
		{grant.KindHome, "teams/$(namespace)/**", "teams/red /teams//red/ teams/red/a/b teams/red/%2e%2e", "teams teams/red-2 teams/Red teams/red/../blue teams/red%2F..%2Fblue teams/re"},
		{grant.KindHome, "home/users/$(user)", "home/users/ada", "home/users home/users/ada2 home/users/ada/notes home/users/$(user) home/users/*"},
		{grant.KindHome, "teams/$(metadata.labels['example.org/team'])", "teams/owls", "teams/red"},
		{grant.KindHome, "teams/$(metadata.labels['unset'])/**", "", "teams teams/red"},
		{grant.KindHome, "keys-$(user)-*", "", "keys-ada-1 keys-ada-smith-1"},
		{grant.KindHome, "**/public", "", "a/public"},
		{grant.KindSharedFolder, "data/a*a", "data/aa data/aba", "data/a data/a/a data/aba/b"},
		{grant.KindBucket, "lake/red/**", "lake/red lake/red/2026", "lake lake/red-2 lake-2/red"},
		{grant.KindVolume, "data-$(user)/**", "data-ada data-ada/papers", "data-ada2 data-bob/data-ada"},
		{grant.KindVolume, "data", "data", "data/papers"},
		{grant.KindSecret, "keys-$(user)", "keys-ada", "keys-ada.2 keys-"},
		{grant.KindNFS, "nas.example:/red/**", "NAS.example:/red nas.example:/red//a/", "nas.example:/ nas.example:/red-2 nas.example.evil:/red nas.example:/red/../blue"},
		{grant.KindNFS, "[fd00::1]:/red", "[FD00:0::0001]:/red", "[fd00::10]:/red"},
		{grant.KindNFS, "*.example:/**", "a.example:/ a.example:/b", "evil:/a.example"},
		{
			grant.KindGit, "https://git.example/acme/**", "https://GIT.example:443/acme/app.git/ https://git.example/acme/My%20Project/app",
			"https://git.example/acme-2/app https://git.example.evil/acme/app https://git.example:8443/acme/app https://git.example@evil/acme/app git@git.example:acme/app " +
				"https://git.example/acme/%2e%2e/evil https://git.example/acme/%252e%252e/evil https://git.example/acme/..;/evil https://git.example/acme/.%20%2e/evil",
		},
		{grant.KindGit, "https://git.example/a%2Bb/app.git", "https://git.example/a%2Bb/app https://git.example/a%2Bb/app.git", "https://git.example/a%2Bb/app2"},
		{grant.KindGit, "git@git.example:acme/*", "git@Git.example:acme/app.git", "git@git.example:/acme/app git@git.example:acme/a/b git@evil:git.example:acme/app ssh://git@git.example/acme/app"},
		{grant.KindGit, "ssh://git@[fd00::1]/acme/*", "ssh://git@[fd00::1]:22/acme/app", "ssh://git@[fd00::1]:2222/acme/app"},
		{grant.KindGit, "gitea@a:b/*", "gitea@a:b/c", "git@a:b/c Gitea@a:b/c ssh://gitea@a/b/c"},
		{grant.KindGit, "git@a:b/**", "git@a:b/c", "root@a:b/c"},
		{grant.KindGit, "ssh://git@a/**", "ssh://git@a/b", "ssh://root@a/b"},
		{grant.KindGit, "ssh://*@a/b", "ssh://ada@a:22/b", "ssh://ada@evil/b"},
		{grant.KindGit, "https://**", "https://a/b", "git@a:b"},
		{grant.KindGit, "git.example/**", "", "https://git.example/a"},
		{grant.KindImage, "python", "python:3 docker.io/library/python index.docker.io/python" + digest, "python3 evil/python evil.example/library/python Docker/python"},
		{grant.KindImage, "docker.io/**", "python acme/tools", "ghcr.io/acme/tools localhost/tools"},
		{grant.KindImage, "ghcr.io/acme/**", "GHCR.io/acme/a/b:1", "ghcr.io/acme-2/a ghcr.io:5000/acme/a acme/a ghcr.io.evil/acme/a"},
		{grant.KindImage, "localhost:5000/tools:v*", "localhost:5000/tools:v1", "localhost:5000/tools localhost:5000/tools:v1" + digest},
		{grant.KindImage, "tools" + digest, "tools:any" + digest, "tools:latest"},
	} {
		for want, sources := range map[bool]string{true: c.allowed, false: c.refused} {
			for source := range strings.FieldsSeq(sources) {
				if allows(c.kind, c.pattern, source, vars) != want {
					t.Errorf("%s %s allows %s: %v", c.kind, c.pattern, source, !want)
				}
			}
		}
	}
}

func TestAUserNameCannotReachAnotherUsersSource(t *testing.T) {
	for _, user := range []string{"", "*", "**", ".", "..", "ada/", "/ada", "bob/../ada", "Ada", "ada.", "ada ", "%61da", "$(namespace)", "ada:latest", "ada@x", "ada.git"} {
		vars := policy.Variables{User: user, Namespace: "ada", Labels: map[string]string{"user": user}}
		for _, variable := range []string{"$(user)", "$(metadata.labels['user'])"} {
			for kind, parent := range map[grant.Kind]string{grant.KindHome: "home/", grant.KindGit: "https://git.example/", grant.KindImage: "ghcr.io/acme/"} {
				for _, rest := range []string{"", "/**"} {
					if allows(kind, parent+variable+rest, parent+"ada", vars) || allows(kind, parent+variable+rest, parent, vars) {
						t.Errorf("%q gets Ada's source from %s", user, parent+variable+rest)
					}
				}
			}
		}
	}
	if allows(grant.KindGit, "https://git.example/$(user)", "https://git.example/ada.git", policy.Variables{User: "ada.git"}) {
		t.Error("ada.git gets Ada's repository")
	}
	if allows(grant.KindGit, "https://git.example/$(user)", "https://git.example/%41da", policy.Variables{User: "Ada"}) {
		t.Error("an escaped name matches a URL, which the server decodes")
	}
}

func TestOneRuleMustAllowAllOfAMount(t *testing.T) {
	p := policyOf(parse[[]v1alpha1.Rule](t, `
- {bucket: {name: lake, prefix: "**", roles: [reader]}}
- {bucket: {name: lake, prefix: red, secretNames: ["keys-$(user)"]}, readOnly: false, owners: ["7:7"]}
- {sharedFolder: {path: data}, allowExec: false, copyOnWrite: {maxSize: "0"}}
- {empty: {}, copyOnWrite: {maxSize: 1Gi, snapshotNames: ["base-*"]}}
- {bridge: {uid: "*", secretNames: [bridge-a]}, readOnly: false}`)...)
	request := func(kind grant.Kind, source string, mode grant.Mode, edit func(r *policy.Request)) policy.Request {
		r := policy.Request{Mount: grant.Mount{Kind: kind, Source: source, Mode: mode}}
		edit(&r)
		return r
	}
	for _, c := range []struct {
		policy.Request
		want string
	}{
		{request("cloud-storage", "lake/red", "ro", func(r *policy.Request) { r.Role = "reader" }), ""},
		{request("cloud-storage", "lake/red", "rw", func(r *policy.Request) { r.Secret, r.Owner = "keys-ada", "7:7" }), ""},
		{request("cloud-storage", "lake/red", "rw", func(r *policy.Request) { r.Role = "reader" }), "unless it is read-only (spec.allow[0] needs readOnly: false)"},
		{request("cloud-storage", "lake/red", "ro", func(r *policy.Request) { r.Role = "writer" }), "role writer (spec.allow[0] needs it in bucket.roles)"},
		{request("cloud-storage", "lake/red", "ro", func(r *policy.Request) { r.Secret = "keys-bob" }), "Secret keys-bob (spec.allow[0] needs it in bucket.secretNames)"},
		{request("cloud-storage", "lake/red", "ro", func(r *policy.Request) { r.Owner = "0:0" }), "owner 0:0 (spec.allow[0] needs it in owners)"},
		{request("shared-folder", "data", "ro", func(r *policy.Request) { r.AllowExec = true }), "(spec.allow[2] needs allowExec: true)"},
		{request("shared-folder", "data", "cow", func(r *policy.Request) { r.Size = grant.MinSize }), "as a writable copy (spec.allow[2] needs a copyOnWrite.maxSize"},
		{request("files", "data", "ro", func(*policy.Request) {}), `researchers does not allow the home source "data" (spec.allow needs a rule with a matching home.path)`},
		{request("empty", "", "cow", func(r *policy.Request) { r.Size, r.Snapshot = 1<<30, "base-1" }), ""},
		{request("empty", "", "cow", func(r *policy.Request) { r.Size = 2 << 30 }), "above 1Gi (spec.allow[3] needs a larger copyOnWrite.maxSize)"},
		{request("empty", "", "cow", func(r *policy.Request) { r.Snapshot = "bobs" }), "snapshot bobs, which is not the user's own (spec.allow[3] needs it in copyOnWrite.snapshotNames)"},
		{request("empty", "", "cow", func(r *policy.Request) { r.Workspace = "bobs" }), "(spec.allow[3] needs it in copyOnWrite.workspaceNames)"},
		{request("local-bridge", "a", "rw", func(r *policy.Request) { r.Secret = "bridge-a" }), ""},
		{request("local-bridge", "b", "rw", func(r *policy.Request) { r.Secret = "bridge-b" }), "owned"},
	} {
		decision, refusal := policy.Check(p, policy.Variables{User: "ada"}, c.Request)
		got := ""
		if refusal != nil {
			got = refusal.Message
		} else if decision.OwnedSecretOnly {
			got = "owned"
		}
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: %q, want %q", c.Request, got, c.want)
		}
	}
}

func TestAnOmittedSizeIsTheSmallerOfTheDefaultAndTheRulesLimit(t *testing.T) {
	for _, c := range []struct {
		limit, size string
		want        int64
	}{
		{"{maxSize: 1.5Gi}", "{}", 1536 << 20},
		{"{maxSize: 10Gi}", "{}", 4 << 30},
		{"{}", "{}", 4 << 30},
		{"{maxSize: 1G}", "{size: 1G}", 954 << 20},
		{"{maxSize: 1Gi}", "{size: 4Gi}", 0},
		{`{maxSize: "0"}`, "{}", 0},
	} {
		r, _ := policy.Variables{}.Request(parse[v1alpha1.Mount](t, "{target: t, empty: {}, copyOnWrite: "+c.size+"}").Grant())
		decision, refusal := policy.Check(policyOf(parse[v1alpha1.Rule](t, "{empty: {}, copyOnWrite: "+c.limit+"}")), policy.Variables{}, r)
		if decision.Size != c.want || (refusal == nil) != (c.want != 0) {
			t.Errorf("%+v: %+v, %v", c, decision, refusal)
		}
	}
}

func TestHistoryBudgetIsLimitedByTheRule(t *testing.T) {
	for _, c := range []struct {
		rule            string
		requested, want int64
		isDenied        bool
	}{
		{rule: "{}"},
		{rule: "{}", requested: 16 << 30, want: 16 << 30},
		{rule: "{}", requested: 17 << 30, isDenied: true},
		{rule: "{maxHistoryBudget: 1Gi}", want: 1 << 30},
		{rule: "{maxHistoryBudget: 1Ti}", requested: 17 << 30, want: 17 << 30},
	} {
		p := policyOf(parse[v1alpha1.Rule](t, "{empty: {}, copyOnWrite: "+c.rule+"}"))
		w := parse[v1alpha1.Workspace](t, "{metadata: {name: work}, spec: {}}")
		decision, refusal := policy.CheckCopy(p, v1alpha1.Access{}, &w, 0, c.requested)
		if decision.HistoryBudget != c.want || (refusal != nil) != c.isDenied {
			t.Errorf("%+v: %+v, %v", c, decision, refusal)
		}
	}
}

func TestDefaultLimitsAdmitTwentyWorkspacesAndTenForks(t *testing.T) {
	const gitBase = 2 << 30
	limits := policy.Limits(nil, v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}})
	stored := 30*(grant.StoreFactor*grant.DefaultSize+grant.HistoryBudget(grant.DefaultSize, 0)) + 20*gitBase
	const onNodes = 11*grant.NodeDiskFactor*grant.DefaultSize + 10*grant.DefaultSize // the forks of a full, mounted parent
	if limits.Stored < stored || limits.NodeDisk < onNodes {
		t.Errorf("the limits are %+v", limits)
	}
}

func TestAMountAndItsRuleExpandTheUserAlike(t *testing.T) {
	p := policyOf(parse[[]v1alpha1.Rule](t, `
- {secret: {name: "$(user)-keys"}}
- {persistentVolumeClaim: {claimName: "data-$(user)", subPath: "$(user)"}}
- {git: {url: "**", secretNames: ["git-$(user)"]}, copyOnWrite: {snapshotNames: ["base-$(user)"]}}`)...)
	mounts := parse[[]v1alpha1.Mount](t, `
- {target: t, secret: {name: "$(user)-keys"}}
- {target: t, persistentVolumeClaim: {claimName: "data-$(user)", subPath: "$(user)"}, readOnly: true}
- {target: t, git: {url: "git@a:b", commit: `+strings.Repeat("a", 40)+`, secretName: "git-$(user)"}, copyOnWrite: {}}`)
	for user, want := range map[string][2]string{
		"ada-l.2": {"ada-l.2", "ada-l.2"}, "ada@example.org": {"ada--40example.org", "ada@example.org"},
		"oidc:ada": {"oidc--3aada", "oidc%3Aada"}, "Ada": {"x---41da", "%41da"},
	} {
		vars, name := policy.Variables{User: user}, want[0]
		for i, expanded := range []string{name + "-keys ", "data-" + name + "/" + want[1] + " ", "git@a:b git-" + name} {
			r, refusal := vars.Request(mounts[i].Grant())
			if r.Kind == grant.KindGit {
				r.Snapshot = "base-" + name
			}
			_, denial := policy.Check(p, vars, r)
			_, otherDenial := policy.Check(p, policy.Variables{User: "ada"}, r)
			if r.Source+" "+r.Secret != expanded || refusal != nil || denial != nil || otherDenial == nil {
				t.Errorf("%s: %+v, want %s: %v, %v, %v", user, r, expanded, refusal, denial, otherDenial)
			}
		}
	}
}

func TestEveryUserGetsAValidNameOfTheirOwn(t *testing.T) {
	users, owners := []string{""}, map[string]string{}
	for i := 0; len(users[i]) < 6; i++ {
		for _, c := range "x-.2d@" { // "--2d" is the escape of "-"
			user := users[i] + string(c)
			name := policy.EscapeUserInName(user)
			if owners[name] != "" || validation.IsDNS1123Subdomain(name) != nil {
				t.Fatalf("%q gets %q, which is invalid or belongs to %q", user, name, owners[name])
			}
			users, owners[name] = append(users, user), user
		}
	}
}

func TestAVariableWithoutAValueRefusesTheMount(t *testing.T) {
	vars := policy.Variables{Labels: map[string]string{"team": ""}}
	for variable, want := range map[string]string{
		"$(user)": "set spec.user", "$(metadata.labels['team'])": "the Pod has no label team",
		"$(metadata.labels['a/b'])": "controller.labels", "$(hunter2)": "unknown variable",
	} {
		for code, m := range map[grant.Code]grant.Mount{
			grant.CodeInvalidSource: {Kind: grant.KindHome, Source: "home/" + variable, Target: "t"},
			grant.CodeSecretRefused: {Kind: grant.KindBucket, Source: "lake", Secret: "keys" + variable, Target: "t"},
		} {
			if _, refusal := vars.Request(m); refusal == nil || refusal.Code != code || !strings.Contains(refusal.Message, want) || strings.Contains(refusal.Message, "hunter2") {
				t.Errorf("%+v: %v, want %s", m, refusal, want)
			}
		}
	}
}

func TestTheDefaultPolicyAllowsEveryKind(t *testing.T) {
	sources := map[grant.Kind]string{grant.KindNFS: "[::1]:/a/b", grant.KindGit: "git@a:b", grant.KindBridge: "a", grant.KindSecret: "a"}
	for _, info := range grant.Kinds() {
		m := grant.Mount{Kind: info.Kind, Source: cmp.Or(sources[info.Kind], "a/b"), Mode: grant.ReadWrite, AllowExec: true, Owner: "0:0"}
		if info.CopyOnWrite {
			m.Mode, m.Size = grant.CopyOnWrite, grant.MaxSize
		}
		if _, refusal := policy.Check(policy.Default(), policy.Variables{}, policy.Request{Mount: m}); refusal != nil && info.Kind != grant.KindPlain {
			t.Error(refusal)
		}
	}
}

func TestTheCRDHasTheSyntaxOfPatterns(t *testing.T) {
	if text, err := os.ReadFile("../../../api/v1alpha1/policy.go"); strings.Count(string(text), v1alpha1.SourcePattern) != 2 {
		t.Errorf("the validation rule differs from SourcePattern: %v", err)
	}
}

// naiveMatch is the model of a valid pattern for a path: one regular expression.
func naiveMatch(pattern, path, user string) bool {
	expression := ""
	for segment := range strings.SplitSeq(pattern, "/") {
		switch {
		case segment == "":
		case segment == "**":
			expression += "(/[^/]+)*"
		case strings.Contains(segment, "$(user)") && user == "":
			return false
		default:
			segment = regexp.QuoteMeta(strings.ReplaceAll(segment, "$(user)", policy.EscapeUser(user)))
			expression += "/" + strings.ReplaceAll(segment, `\*`, "[^/]*")
		}
	}
	return regexp.MustCompile(`\A` + expression + `\z`).MatchString("/" + path)
}

func FuzzAPatternMatchesWhatItsModelMatches(f *testing.F) {
	f.Add("teams/red/**", "teams/red-2", "")
	f.Add("home/$(user)/**", "home/a%2Fb/c", "a/b")
	f.Add("/a*a//x-$(user).y/", "aba/x-%2A.y", "*")
	f.Add("**", "a", "")
	valid := regexp.MustCompile(v1alpha1.SourcePattern)
	f.Fuzz(func(t *testing.T, pattern, source, user string) {
		m, err := grant.Clean(grant.Mount{Kind: grant.KindHome, Source: source, Target: "t"})
		if err != nil || pattern != strings.ToValidUTF8(pattern, "") || len(pattern) > 512 {
			return
		}
		onlyUser := !strings.Contains(strings.ReplaceAll(pattern, "$(user)", ""), "$(")
		want := valid.MatchString(pattern) && onlyUser && naiveMatch(pattern, m.Source, user)
		if got := allows(grant.KindHome, pattern, source, policy.Variables{User: user}); got != want {
			t.Errorf("%q allows %q for %q: %v", pattern, source, user, got)
		}
	})
}

func FuzzTwoUsersNeverShareASource(f *testing.F) {
	f.Add("ada", "Ada", "ada")
	f.Add("a/b", "a%2Fb", "a%2Fb/c")
	f.Add("ada", "ada@x", "ada:x")
	f.Fuzz(func(t *testing.T, a, b, rest string) {
		if a == b {
			return
		}
		if strings.EqualFold(policy.EscapeUser(a), policy.EscapeUser(b)) {
			t.Errorf("%q and %q have one directory", a, b)
		}
		if policy.EscapeUserInName(a) == policy.EscapeUserInName(b) {
			t.Errorf("%q and %q have one name", a, b)
		}
		for kind, parent := range map[grant.Kind]string{
			grant.KindHome: "home/", grant.KindNFS: "nas:/home/", grant.KindGit: "https://git.example/", grant.KindImage: "ghcr.io/", grant.KindVolume: "data-",
		} {
			if rest != "" && kind == grant.KindGit {
				rest += "/app"
			}
			if pattern := parent + "$(user)/**"; allows(kind, pattern, parent+rest, policy.Variables{User: a}) && allows(kind, pattern, parent+rest, policy.Variables{User: b}) {
				t.Errorf("%q and %q may both mount %s", a, b, parent+rest)
			}
		}
	})
}
