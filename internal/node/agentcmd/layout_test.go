package agentcmd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

func TestTheAgentRefusesALayoutThatWouldStrandAMount(t *testing.T) {
	home, shard := plan.Identity{Kind: grant.KindHome, Source: "users/ada"}, plan.Identity{Source: "shard-2/ada"}
	repository := plan.Identity{Kind: grant.KindGit, Source: "https://example.org/a.git"}
	for name, c := range map[string]struct {
		change func(*layout)
		mount  plan.Identity
		want   string // in the error; "" if the agent starts
	}{
		"no change":              {func(*layout) {}, home, ""},
		"root":                   {func(l *layout) { l.Root = "/other" }, repository, "agent.root was /"},
		"kubelet":                {func(l *layout) { l.KubeletDir = "/other" }, repository, "agent.kubeletDir was /var/lib/kubelet"},
		"prefix":                 {func(l *layout) { l.AnnotationPrefix = "example.org" }, repository, "pods.annotationPrefix was"},
		"volume":                 {func(l *layout) { l.VolumeName = "other" }, repository, "pods.volumeName was"},
		"no gateway":             {func(l *layout) { l.Gateway = false }, repository, "nodeMountGateway.enabled was"},
		"its namespace dropped":  {func(l *layout) { l.Namespaces = []string{"b"} }, repository, "namespaces included a when work was mounted in the Pod a/sandbox"},
		"another one dropped":    {func(l *layout) { l.Namespaces = []string{"a"} }, home, ""},
		"all namespaces":         {func(l *layout) { l.Namespaces = nil }, home, ""},
		"its claim replaced":     {func(l *layout) { l.Claim = "other" }, home, "users/ada on the claim homes"},
		"another claim replaced": {func(l *layout) { l.Claim = "other" }, shard, ""},
		"not on a claim":         {func(l *layout) { l.Claim = "other" }, repository, ""},
		"its claim removed":      {func(l *layout) { l.ExtraClaims = nil }, shard, "shard-2/ada on the claim homes-2"},
		"its source shadowed":    {func(l *layout) { l.ExtraClaims = map[string]string{"users": "new"} }, home, "users/ada on the claim homes"},
	} {
		t.Run(name, func(t *testing.T) {
			root, file := t.TempDir(), filepath.Join(t.TempDir(), "layout.json")
			old := layoutOf(parse(t, "{namespaces: [a, b], sharedVolume: {claimName: homes, extra: {shard-2: homes-2}}, agent: {root: "+root+"}}").Config)
			store, err := journal.Open(filepath.Join(root, "journal"))
			if err != nil {
				t.Fatal(err)
			}
			err = store.Save(&journal.Pod{BootID: "boot", UID: "uid", Namespace: "a", Name: "sandbox", Mounts: []journal.Entry{{Target: "work", Identity: c.mount, State: journal.Mounted}}})
			store.Close()
			if err := errors.Join(err, adoptLayout(old, file, "/", "boot")); err != nil {
				t.Fatal(err)
			}
			next := old
			c.change(&next)
			for range 2 { // kubelet restarts an agent that refuses
				if err := adoptLayout(next, file, "/", "boot"); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
					t.Fatalf("got %v, want %q", err, c.want)
				}
			}
			if err := adoptLayout(next, file, "/", "the next boot"); err != nil {
				t.Errorf("mounts do not survive a reboot: %v", err)
			}
		})
	}
}

func TestTheAgentRefusesALayoutThatWouldStrandAnUnmountedCopy(t *testing.T) {
	root, file := t.TempDir(), filepath.Join(t.TempDir(), "layout.json")
	dir := filepath.Join(root, cowDir, "copies", "uid.a2ead070d35dc7681cc78188")
	record := `{"id":"1","pod":{"UID":"uid","Namespace":"a","Name":"sandbox"},"key":{"target":"work","base":{"kind":"empty"}}}`
	layout := layoutOf(parse(t, "{namespaces: [a, b], agent: {root: "+root+"}}").Config)
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "copy.json"), []byte(record), 0o600), adoptLayout(layout, file, "/", "boot")); err != nil {
		t.Fatal(err)
	}
	layout.Namespaces = []string{"b"}
	if err := adoptLayout(layout, file, "/", "the next boot"); err == nil || !strings.Contains(err.Error(), "a/sandbox got its writable copy at work") {
		t.Errorf("without its namespace: %v", err)
	}
}
