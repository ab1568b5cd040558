package v1alpha1_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/soak"
)

// server is an API server with the chart's CRDs.
type server struct{ api rest.Interface }

//soak:also mounts
func TestTheAPIServer(t *testing.T) {
	config := rest.CopyConfig(apiserver.Start(t).Admin)
	config.QPS = -1
	crds := envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files"}, MaxTime: 2 * time.Minute}
	if _, err := envtest.InstallCRDs(config, crds); err != nil {
		t.Fatal(err)
	}
	s := server{kubernetes.NewForConfigOrDie(config).CoreV1().RESTClient()}
	t.Run("accepts every source", s.acceptsMounts)
	t.Run("names the field of a bad mount", s.refusesMounts)
	t.Run("refuses placeholders that are not expanded", s.refusesPlaceholders)
	t.Run("accepts nothing that grant.Clean refuses", s.agreesWithClean)
	t.Run("validates the other fields", s.validatesSpecs)
	t.Run("defaults the status, and accepts the largest one", s.storesStatus)
	t.Run("keeps a workspace's base, user and size", s.keepsWorkspaces)
	t.Run("lets an image move, and keeps its digest", s.movesImages)
	t.Run("stores only numbers that Go decodes at once", s.storesOnlyDecodableNumbers)
}

func path(kind string) string {
	return "/apis/" + v1alpha1.GroupVersion.String() + map[string]string{
		"MountBinding": "/namespaces/default/mountbindings", "MountSnapshot": "/namespaces/default/mountsnapshots", "MountPolicy": "/mountpolicies",
		"Workspace": "/namespaces/default/workspaces",
	}[kind]
}

func (s server) post(t *testing.T, kind, name string, spec any) *rest.Request {
	t.Helper()
	body, err := json.Marshal(map[string]any{"apiVersion": v1alpha1.GroupVersion.String(), "kind": kind, "metadata": map[string]string{"name": name}, "spec": spec})
	if err != nil {
		t.Fatal(err)
	}
	return s.api.Post().AbsPath(path(kind)).Param("fieldValidation", "Strict").Body(body)
}

// refusal returns the API server's message for a spec, or "" if it is valid.
func (s server) refusal(t *testing.T, kind string, spec any) string {
	t.Helper()
	err := s.post(t, kind, "dry-run", spec).Param("dryRun", "All").Do(t.Context()).Error()
	if err == nil {
		return ""
	}
	if !apierrors.IsInvalid(err) {
		t.Fatalf("%+v: %v", spec, err)
	}
	// Kubernetes 1.30 prints the type of such a value.
	return strings.NewReplacer(`Invalid value: "object": `, "Invalid value: ", `Invalid value: "array": `, "Invalid value: ").Replace(err.Error())
}

func (s server) mountRefusal(t *testing.T, mounts ...any) string {
	t.Helper()
	return s.refusal(t, "MountBinding", map[string]any{"pods": v1alpha1.PodSelector{Name: "p"}, "mounts": mounts})
}

func mountWith(t *testing.T, fields string) map[string]any {
	t.Helper()
	m := parse[map[string]any](t, "{"+fields+"}")
	if m["target"] == nil {
		m["target"] = "t"
	}
	return m
}

func validMounts() []string {
	return []string{
		`target: models/nlp/bert_1.0, home: {path: "home/users/Zoë's files", onlyWithOtherHome: true}, owner: "1000:100"`,
		`sharedFolder: {path: data/sets}, readOnly: false, allowExec: false`,
		`sharedFolder: {path: data}, copyOnWrite: {size: 16Mi}`,
		`nfs: {server: nas-1.example.org., path: /a/b}`,
		`nfs: {server: "[2001:db8::7]", path: /}`,
		`git: {url: "https://git.example:8443/My%20Project/app.git", commit: COMMIT}, readOnly: true`,
		`git: {url: "gitea@example.org:team/app.git", commit: COMMIT}`,
		`git: {url: "ssh://ada.l@example.org:29418/app", commit: COMMIT}`,
		`git: {url: "ssh://git@[fd00::1]:22/a/b/", commit: COMMIT, secretName: keys}`,
		`git: {url: "git@example.org:~ada/notes.git", commit: COMMIT, branch: fix/typo, depth: 1}, copyOnWrite: {size: 1.5Gi}, readOnly: false`,
		`bucket: {name: Lake_1, prefix: year=2026/a, role: reader}`,
		`bridge: {uid: 01ABC, secretName: bridge-1.a}`,
		`secret: {name: ada.keys, defaultMode: 0400}, owner: "0:0"`,
		`persistentVolumeClaim: {claimName: lake, subPath: "2026"}, readOnly: true`,
		`image: {reference: "localhost:5000/a/b__c:1.2@sha256:` + strings.Repeat("a", 64) + `"}, copyOnWrite: {size: 4Ti}`,
		`empty: {}, copyOnWrite: {size: 1181116006400m}`, // 1.1Gi, as Go writes it
	}
}

func (s server) acceptsMounts(t *testing.T) {
	const label = "$(metadata.labels['example.org/team'])"
	for _, fields := range append(validMounts(),
		`snapshot: {name: deps}`,
		`workspace: {name: ada}, owner: "1000:100", readOnly: false`,
		`snapshot: {name: deps, secretName: "keys-$(user)"}, copyOnWrite: {size: 20G}, owner: "1:1"`,
		`nfs: {server: "$(namespace).example", path: "/`+label+`"}`,
		`git: {url: "https://git.example/`+label+`/app", commit: COMMIT, secretName: "`+label+`"}`,
		`bucket: {name: "`+label+`-lake", prefix: "$(user)"}`,
		`secret: {name: "$(user)-keys"}`,
		`image: {reference: "ghcr.io/$(namespace)/tools"}`,
	) {
		if got := s.mountRefusal(t, mountWith(t, fields)); got != "" {
			t.Errorf("%s: %s", fields, got)
		}
	}
	var largest []any
	for i := range 32 {
		target := fmt.Sprintf("%[1]s/%[1]s/%0127d", strings.Repeat("a", 127), i)
		largest = append(largest, v1alpha1.Mount{Target: target, Git: &v1alpha1.GitSource{URL: "git@a:" + strings.Repeat("a", 2042), Commit: commit}})
	}
	if got := s.mountRefusal(t, largest...); got != "" {
		t.Errorf("the largest mounts: %.500s", got)
	}
}

func (s server) refusesMounts(t *testing.T) {
	const repository = `git: {url: "https://a/b", commit: COMMIT`
	for _, c := range [][2]string{
		{".target:", `target: ../../etc, empty: {}`},
		{".target:", `target: a/b/c/d, empty: {}`},
		{": Invalid value: exactly one", ``},
		{": Invalid value: exactly one", `empty: {}, snapshot: {name: a}`},
		{".git.commit: Required", `git: {url: "https://a/b"}`},
		{".git.commit:", `git: {url: "https://a/b", commit: main}`},
		{".git.url: Invalid value: must not have credentials", `git: {url: "https://ada:hunter2@a/b", commit: COMMIT}`},
		{".git.url:", `git: {url: "https://$(user):hunter2$@a/b", commit: COMMIT}`},
		{".git.url:", `git: {url: "ssh://git@a:hunter2@a/b", commit: COMMIT}`},
		{".git.url:", `git: {url: "https://a/b?token=hunter2", commit: COMMIT}`},
		{".git.url:", `git: {url: "-oProxyCommand@a:b", commit: COMMIT}`},
		{".git.url:", `git: {url: "ssh://ada:hunter2@a/b", commit: COMMIT}`},
		{".git.url:", `git: {url: "file:///etc", commit: COMMIT}`},
		{".git.url:", `git: {url: "https://a/{user}", commit: COMMIT}`},
		{".image.reference:", `image: {reference: "ada:hunter2@ghcr.io/a"}`},
		{".readOnly:", repository + `}, readOnly: false`},
		{".readOnly:", `image: {reference: a}, readOnly: false`},
		{".readOnly:", `secret: {name: a}, readOnly: false`},
		{".readOnly:", repository + `}, readOnly: true, copyOnWrite: {}`},
		{".readOnly:", `snapshot: {name: a}, readOnly: true`},
		{".git:", repository + `, branch: main}`},
		{".git:", repository + `, depth: 1}`},
		{".git.branch:", repository + `, branch: a..b}, copyOnWrite: {}`},
		{".copyOnWrite:", `home: {path: a}, copyOnWrite: {}`},
		{".copyOnWrite.size:", `empty: {}, copyOnWrite: {size: 15Mi}`},
		{".copyOnWrite.size:", `empty: {}, copyOnWrite: {size: 4.1Ti}`},
		{".copyOnWrite.size:", `empty: {}, copyOnWrite: {size: 500m}`},
		{".copyOnWrite.size:", `empty: {}, copyOnWrite: {size: 1GB}`},
		{".copyOnWrite.size:", `empty: {}, copyOnWrite: {size: "1e999999999"}`},
		{".home.path:", `home: {path: "$(user)/../bob"}`},
		{".home.path:", `home: {path: /}`},
		{".sharedFolder.path:", `sharedFolder: {path: ..}`},
		{".nfs.path:", `nfs: {server: a, path: "/a,rw"}`},
		{".nfs.server:", `nfs: {server: "nfs://a", path: /}`},
		{".bucket.name:", `bucket: {name: "s3://lake"}`},
		{".bucket.prefix:", `bucket: {name: lake, prefix: a/..}`},
		{".bucket.role:", `bucket: {name: lake, role: a, secretName: b}`},
		{".persistentVolumeClaim.subPath:", `persistentVolumeClaim: {claimName: a, subPath: ../b}`},
		{".secret.name:", `secret: {name: "{user}"}`},
		{".secret.name:", `secret: {name: "keys-$(username)"}`},
		{".image.reference:", `image: {reference: "$(user)/{name}"}`},
		{".secret.defaultMode:", `secret: {name: a, defaultMode: 0}`},
		{".owner:", `image: {reference: a}, owner: "1:1"`},
		{".owner:", `home: {path: a}, owner: "1:2147483648"`},
	} {
		if got := s.mountRefusal(t, mountWith(t, c[1])); !strings.Contains(got, "spec.mounts[0]"+c[0]) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %q, want %s", c[1], got, c[0])
		}
	}
	// Between the field and the message, an API server quotes the value or its type, depending on its version.
	const units = "must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without a B"
	if got := s.mountRefusal(t, mountWith(t, `empty: {}, copyOnWrite: {size: 1GB}`)); !strings.Contains(got, units) {
		t.Errorf("the size 1GB: %q, want %s", got, units)
	}
}

func (s server) refusesPlaceholders(t *testing.T) {
	const label = "$(metadata.labels['example.org/user'])"
	refused := func(path string) bool {
		got := s.mountRefusal(t, v1alpha1.Mount{Target: "t", Home: &v1alpha1.HomeSource{Path: path}})
		return strings.Contains(got, "looks like a template")
	}
	for _, segment := range []string{
		"{username}", "{{ .x }}", "{}", "${USER}", "$USER", "$1", "$(foo", "$(foo)", "%(name)s", "%s", "%d", "%U", "%USERNAME%", "%DATE%", "%{user}", "#{user}",
		"<user>", "[user]", ":user", "$" + label, label[1:], "metadata.labels['a']", label + "-$USER", label + "/$(a",
	} {
		if !refused("home/"+segment) || !refused("home/"+segment+"/data") {
			t.Errorf("%s is accepted", segment)
		}
	}
	for _, path := range []string{
		"home/users/ada", label, "home/" + label + "/" + label, "data/year=2026/Report (final)", "data/100%", "data/[2026] notes", "share$",
		"My%20Project/%EF%BB%BF%d0%b0",
	} {
		if refused(path) {
			t.Errorf("%s is refused", path)
		}
	}
	text, err := os.ReadFile("attachment.go")
	_, rule, _ := strings.Cut(string(text), "|| self.source.matches")
	rule, _, _ = strings.Cut(rule, "`")
	text, _ = os.ReadFile("mount.go")
	for _, field := range []string{"self", "self.url"} {
		if err != nil || !strings.Contains(string(text), "`"+field+".matches"+strings.ReplaceAll(rule, "self.source", field)+"`") {
			t.Errorf("the rule for %s differs from that of attachments: %v", field, err)
		}
	}
}

// mutate changes one string in a mount: it inserts a fragment that a rule is about, in place of up to three characters.
func mutate(random *rand.Rand, fields map[string]any, name string) {
	fragments := []string{
		"", "", "/", "//", ".", "..", "/../", "/./", "-", "_", ":", "::", ":0", ":65536", ":1:2:3:4:5", "@", "@{", ".lock", "[", "]", "?", "#", ",", "*", "~", `\`,
		" ", "\t", "\n", "\x00", "\x1c", "\u0085", "\u00a0", "\u2028", "%", "%2e", "%2E%2e/", "%2f", "%2d", "%5C", "%00", "%c2%85", "%7", "A", "g", "9", "é",
		strings.Repeat("a", 62), strings.Repeat("a", 127), strings.Repeat("a", 250), strings.Repeat("é", 126), strings.Repeat("a.", 124),
	}
	text := []rune(fields[name].(string))
	start := random.IntN(len(text) + 1)
	end := min(start+random.IntN(4), len(text))
	fields[name] = string(text[:start]) + fragments[random.IntN(len(fragments))] + string(text[end:])
}

// mutations returns copies of a mount, in each of which one string is mutated.
func mutations(t *testing.T, random *rand.Rand, fields string) (all []any) {
	t.Helper()
	original := mountWith(t, fields)
	for _, member := range slices.Sorted(maps.Keys(original)) {
		nested, isNested := original[member].(map[string]any)
		if !isNested {
			nested = map[string]any{member: original[member]}
		}
		for _, name := range slices.Sorted(maps.Keys(nested)) {
			if _, isString := nested[name].(string); !isString {
				continue
			}
			m, changed := maps.Clone(original), maps.Clone(nested)
			mutate(random, changed, name)
			m[member] = changed
			if !isNested {
				m[member] = changed[name]
			}
			all = append(all, m)
		}
	}
	return all
}

func (s server) agreesWithClean(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	rounds := soak.Size(40, 1000)
	var accepted, refused int
	for range rounds {
		for _, fields := range validMounts() {
			for _, mutated := range mutations(t, random, fields) {
				text, _ := json.Marshal(mutated)
				var m v1alpha1.Mount
				err := json.Unmarshal(text, &m)
				if err == nil {
					_, err = grant.Clean(m.Grant())
				}
				if err == nil { // no result of the API server would be wrong
					accepted++
					continue
				}
				refused++
				if s.mountRefusal(t, mutated) == "" {
					t.Errorf("the API server accepts %s: %v", text, err)
				}
			}
		}
	}
	if accepted < refused/10 || refused < accepted/10 {
		t.Errorf("%d mutations are valid and %d invalid: they are not near the boundary", accepted, refused)
	}
}

func (s server) validatesSpecs(t *testing.T) {
	const binding, snapshot, mountPolicy = "MountBinding", "MountSnapshot", "MountPolicy"
	const allow = "namespaceSelector: {}, allow: "
	for _, c := range [][3]string{
		{binding, `pods: {name: p}, discard: [0123456789abcdef]`, ""},
		{binding, `pods: {name: p}, discard: [work]`, "spec.discard[0]:"},
		{binding, `pods: {sandboxClaim: c}, mounts: []`, ""},
		{binding, `pods: {name: p}, mounts: [{target: a, empty: {}}, {target: ab/c, empty: {}}]`, ""},
		{binding, `pods: {name: p}, mounts: [{target: a/b, empty: {}}, {target: a, empty: {}}]`, "spec.mounts: Invalid value: a target must not be inside"},
		{binding, `pods: {name: p}, mounts: [{target: a, empty: {}}, {target: a, empty: {}}]`, "spec.mounts[1]: Duplicate"},
		{binding, `pods: {name: p}`, "at least one of"},
		{binding, `pods: {name: p, sandboxClaim: c}, mounts: []`, "spec.pods: Invalid value: exactly one"},
		{binding, `pods: {name: pod/p}, mounts: []`, "spec.pods.name:"},
		{binding, `pods: {selector: {}}, mounts: []`, "spec.pods.selector:"},
		{binding, `pods: {selector: {matchExpressions: [{key: a, operator: Exists}, {key: b, operator: In, values: [c]}]}}, mounts: []`, ""},
		{binding, `pods: {selector: {matchExpressions: [{key: a, operator: in, values: [b]}]}}, mounts: []`, "spec.pods.selector.matchExpressions:"},
		{binding, `pods: {name: p}, author: {name: ada}, mounts: []`, "spec.pods.uid:"},
		{binding, `pods: {name: p}, attachments: [{uid: a, kind: files, delivery: mount, source: "{user}", target: a}]`, "spec.attachments[0].source:"},
		{binding, `pods: {name: p}, attachments: [{uid: a, kind: files, delivery: mail}]`, "spec.attachments[0].delivery:"},
		{snapshot, `workspace: {name: w}, ttlSeconds: 60`, ""},
		{mountPolicy, allow + `[{empty: {}, copyOnWrite: {maxSize: 1.5Gi}}, {image: {reference: a}, copyOnWrite: {maxSize: "0"}}]`, ""},
		{mountPolicy, allow + `[{secret: {name: "$(metadata.labels['example.org/team'])"}}]`, ""},
		{binding, `pods: {name: p}, mounts: [{target: a, workspace: {name: w}, copyOnWrite: {}}]`, "a Workspace has its own size"},
		{binding, `pods: {name: p}, mounts: [{target: a, workspace: {name: w}, readOnly: true}]`, "spec.mounts[0].readOnly:"},
		{snapshot, `workspace: {name: w, recovered: 0123abcd}, author: {name: ada}`, ""},
		{snapshot, `workspace: {name: w, recovered: ../a}`, "spec.workspace.recovered:"},
		{snapshot, `ttlSeconds: 60`, "spec.workspace: Required"},
		{"Workspace", ``, ""},
		{"Workspace", `image: {reference: a}, size: 1.5Gi, saveIntervalSeconds: 60, author: {name: ada}`, ""},
		{"Workspace", `image: {reference: a}, snapshot: {name: s}`, "at most one"},
		{"Workspace", `image: {reference: "a/$(user)"}`, "must not have variables"},
		{"Workspace", `size: 1Mi`, "spec.size:"},
		{"Workspace", `saveNote: ` + strings.Repeat("é", 100) + `, history: {keepHourly: 0}`, ""},
		{"Workspace", `saveNote: ` + strings.Repeat("é", 101), "200 bytes"},
		{"Workspace", `saveNote: "a\u009bb"`, "spec.saveNote:"},
		{"Workspace", `dropHistory: {request: 1, digest: "sha256:` + strings.Repeat("a", 64) + `"}`, "requires before"},
		{"MountSnapshot", `workspace: {name: w, checkpoint: 1, recovered: a}`, "at most one"},
		{mountPolicy, allow + `[{sharedFolder: {path: a}, copyOnWrite: {workspaceNames: [a]}}]`, "spec.allow[0].copyOnWrite.workspaceNames:"},
		{mountPolicy, allow + `[{readOnly: false}]`, "spec.allow[0]: Invalid value: exactly one"},
		{mountPolicy, allow + `[{empty: {}, copyOnWrite: {maxSize: 1Mi}}]`, "spec.allow[0].copyOnWrite.maxSize:"},
		{mountPolicy, allow + `[{home: {path: a}, copyOnWrite: {}}]`, "spec.allow[0].copyOnWrite:"},
		{mountPolicy, allow + `[{sharedFolder: {path: a}, copyOnWrite: {snapshotNames: [a]}}]`, "spec.allow[0].copyOnWrite.snapshotNames:"},
		{mountPolicy, allow + `[{home: {path: "users/$(user)/**"}, owners: ["1000:100"]}, {git: {url: "https://a/*", secretNames: [a-*]}, copyOnWrite: {maxSize: 4Ti}}]`, ""},
		{mountPolicy, allow + `[{empty: {}, copyOnWrite: {maxSize: 5Ti}}]`, "spec.allow[0].copyOnWrite.maxSize:"},
		{mountPolicy, allow + `[{home: {path: a}, owners: [root]}]`, "spec.allow[0].owners[0]:"},
		{mountPolicy, allow + `[{home: {path: "**/a"}}]`, "spec.allow[0].home.path:"},
		{mountPolicy, allow + `[{home: {path: "$(user)*"}}]`, "spec.allow[0].home.path:"},
		{mountPolicy, allow + `[{home: {path: "$(namespace)$(user)"}}]`, "spec.allow[0].home.path:"},
		{mountPolicy, allow + `[{home: {path: "$(group)"}}]`, "spec.allow[0].home.path:"},
		{mountPolicy, allow + `[{home: {path: "a/../**"}}]`, "spec.allow[0].home.path:"},
		{mountPolicy, allow + `[{bucket: {name: "lake/**"}}]`, "spec.allow[0].bucket.name:"},
		{mountPolicy, allow + `[{git: {url: "**", secretNames: ["$(user)-*"]}}]`, "spec.allow[0].git.secretNames[0]:"},
	} {
		if got := s.refusal(t, c[0], parse[any](t, "{"+c[1]+"}")); !strings.Contains(got, c[2]) || (got == "") != (c[2] == "") {
			t.Errorf("%s %s: %q, want %q", c[0], c[1], got, c[2])
		}
	}
	if err := s.post(t, mountPolicy, v1alpha1.DefaultPolicy, policy.Default().Spec).Param("dryRun", "All").Do(t.Context()).Error(); err != nil {
		t.Errorf("the default policy: %v", err)
	}
}

// write sends a request, and decodes the response into a new object.
func write[T any](t *testing.T, r *rest.Request) (o T) {
	t.Helper()
	result := r.Do(t.Context())
	text, _ := result.Raw()
	if err := cmp.Or(result.Error(), json.Unmarshal(text, &o)); err != nil {
		t.Fatal(err)
	}
	return o
}

func (s server) storesStatus(t *testing.T) {
	putStatus := func(kind, name string, o any) *rest.Request {
		body, _ := json.Marshal(o)
		return s.api.Put().AbsPath(path(kind), name, "status").Body(body)
	}
	spec, name := parse[any](t, "{pods: {name: p}, mounts: []}"), strings.Repeat("a", 100)
	if err := s.post(t, "MountBinding", name+"a", spec).Do(t.Context()).Error(); !apierrors.IsInvalid(err) {
		t.Errorf("a name that may not fit into an origin: %v", err)
	}
	o := write[v1alpha1.MountBinding](t, s.post(t, "MountBinding", name, spec))
	if c := o.ReadyCondition(); c.Reason != v1alpha1.ReasonWaitingForController || c.Message == "" {
		t.Errorf("a new binding has %+v", c)
	}
	if m, _ := grant.Clean(grant.Mount{UID: o.Origin(), Source: "a", Target: "a"}); v1alpha1.OriginName(m.UID) != name {
		t.Errorf("the origin is stored as %q", m.UID)
	}
	for i := range v1alpha1.MaxStatusMounts {
		info := v1alpha1.Reasons()[i%len(v1alpha1.Reasons())]
		o.Status.Mounts = append(o.Status.Mounts, v1alpha1.MountStatus{Target: "t", State: info.State, Reason: info.Reason, Message: strings.Repeat("é", v1alpha1.MaxStatusMessage)})
	}
	for i := range v1alpha1.MaxStatusPods {
		o.Status.Pods = append(o.Status.Pods, v1alpha1.PodStatus{Name: fmt.Sprint(i)})
	}
	o.Status.UnmountedCopies = slices.Repeat([]v1alpha1.CopyStatus{{ID: "1", Target: "t"}}, grant.MaxCopies)
	write[v1alpha1.MountBinding](t, putStatus("MountBinding", name, o))

	snapshot := write[v1alpha1.MountSnapshot](t, s.post(t, "MountSnapshot", name, parse[any](t, "{workspace: {name: w}}")))
	if snapshot.Done() || snapshot.ReadyCondition().Message == "" {
		t.Errorf("a new snapshot has %+v", snapshot.Status)
	}
	for _, base := range []grant.Base{
		{Kind: grant.KindEmpty},
		{Kind: grant.KindGit, Source: "https://a/b", Revision: commit, Depth: 1},
		{Kind: grant.KindImage, Source: "a@sha256:" + strings.Repeat("a", 64)},
	} {
		snapshot.Status.Base = v1alpha1.BaseOf(base, "keys")
		snapshot = write[v1alpha1.MountSnapshot](t, putStatus("MountSnapshot", name, snapshot))
	}
}

func (s server) movesImages(t *testing.T) {
	digest, other := "sha256:"+strings.Repeat("a", 64), "sha256:"+strings.Repeat("b", 64)
	for name, c := range map[string]struct{ kind, spec, status string }{
		"tagged":   {"Workspace", `{image: {reference: "old:1"}}`, `{"imageDigest": "DIGEST"}`},
		"unopened": {"Workspace", `{image: {reference: "old@` + digest + `"}}`, `{}`},
		"fork":     {"Workspace", `{fork: {workspace: w, checkpoint: 1}}`, `{"imageDigest": "DIGEST"}`},
		"snapshot": {"MountSnapshot", `{workspace: {name: w}}`, `{"base": {"summary": "old", "image": {"reference": "old@DIGEST"}}}`},
	} {
		patch := func(format, value string) *rest.Request {
			return s.api.Patch(types.MergePatchType).AbsPath(path(c.kind), name).Body(fmt.Appendf(nil, format, value))
		}
		write[any](t, s.post(t, c.kind, name, parse[any](t, c.spec)))
		write[any](t, patch(`{"status": %s}`, strings.ReplaceAll(c.status, "DIGEST", digest)).Suffix("status"))
		for reference, allowed := range map[string]bool{"new@" + digest: true, "new:1@" + digest: true, "new:1": false, "old@" + other: false} {
			err := patch(`{"spec": {"image": {"reference": %q}}}`, reference).Param("dryRun", "All").Do(t.Context()).Error()
			if (err == nil) != allowed || err != nil && !strings.Contains(err.Error(), "the base cannot change") {
				t.Errorf("%s with %s: %v", name, reference, err)
			}
		}
	}
}

func (s server) keepsWorkspaces(t *testing.T) {
	write[any](t, s.post(t, "Workspace", "w", parse[any](t, `{user: ada, git: {url: "https://a/b", commit: COMMIT}, size: 2Gi,
		rewind: {request: 2, checkpoint: 5, cancel: true}, dropHistory: {request: 2}}`)))
	patch := func(text string, subresource ...string) error {
		body, _ := json.Marshal(parse[any](t, text))
		return s.api.Patch(types.MergePatchType).AbsPath(path("Workspace"), "w").Suffix(subresource...).Body(body).Do(t.Context()).Error()
	}
	if err := patch("{status: {size: 1Gi}}", "status"); err != nil {
		t.Fatal(err)
	}
	for change, allowed := range map[string]bool{
		`size: 1Gi`: true, `size: 3Gi`: true, `git: {url: "https://mirror/b", secretName: keys}`: true, `policy: other, saveRequest: 1`: true,
		`size: 1023Mi`: false, `user: bob`: false, `user: null`: false, `git: null`: false, `git: {depth: 1}`: false, `git: {branch: b}`: false,
		`git: {commit: ` + strings.Repeat("f", 40) + `}`: false,

		`rewind: {checkpoint: 6}`: false, `rewind: {cancel: null}`: false, `dropHistory: {before: 5}`: false,
	} {
		if err := patch("{spec: {" + change + "}}"); (err == nil) != allowed || err != nil && !apierrors.IsInvalid(err) {
			t.Errorf("%s: %v", change, err)
		}
	}
}
