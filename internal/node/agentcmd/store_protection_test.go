package agentcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/source/bucket"
	"github.com/datalayer/node-mounts/internal/plan"
)

// planBucket returns the plan of an agent whose store is at url, for a grant of a bucket.
func planBucket(t *testing.T, url, source string, mode grant.Mode) (settings, plan.Plan) {
	t.Helper()
	s := parse(t, `{store: {url: "`+url+`"}, credentials: true, supervisor: /socket, kinds: {bucket: {enabled: true}}}`)
	pol, err := s.policy()
	if err != nil {
		t.Fatal(err)
	}
	entry := `{"mounts":[{"kind":"cloud-storage","source":"` + source + `","target":"data","secret":"keys","mode":"` + string(mode) + `"}]}`
	return s, plan.Build(grant.Decode(entry), pol)
}

func TestNoBucketGrantMountsTheStore(t *testing.T) {
	for source, isRefused := range map[string]bool{
		"acme": true, "/acme/": true, "ACME": true, "acme/a": true, "acme//a/store": true, "acme/a/store/team": true, "acme/b/../a": true,
		"acme/b": false, "acme/a/stor": false, "acme/a/store2": false, "acme2": false, "other/acme": false,
	} {
		for _, mode := range []grant.Mode{grant.ReadOnly, grant.ReadWrite} {
			_, p := planBucket(t, "gs://acme/a/store", source, mode)
			wasRefused := len(p.Refused) == 1 && p.Refused[0].Code == grant.CodeInvalidSource
			if wasRefused != isRefused || (len(p.Mounts) == 0) != isRefused {
				t.Errorf("%s in the mode %s: %+v", source, mode, p)
			}
		}
	}
}

func TestAMountOfABucketThatBecomesTheStoreIsRevoked(t *testing.T) {
	_, before := planBucket(t, "", "acme", grant.ReadOnly)
	_, after := planBucket(t, "s3://acme/store", "acme", grant.ReadOnly)
	steps := plan.Diff([]plan.ActualMount{{Target: "data", Identity: before.Mounts[0].Identity(), Mounted: true}}, after)
	if len(steps.Revoke) != 1 || len(steps.Grant)+len(steps.Keep) != 0 {
		t.Errorf("the steps are %+v", steps)
	}
}

func TestNoEndpointLeadsABucketGrantIntoTheStore(t *testing.T) {
	for _, c := range []struct {
		store, endpoint, source string
		isRefused               bool
	}{
		{"s3://acme/store", "https://minio.example.org/acme", "store/team", true},
		{"s3://acme/store", "https://minio.example.org/s3/Acme/store", "team", true},
		{"gs://acme/store", "https://ACME.storage.googleapis.com", "store", true},
		{"s3://acme", "https://acme.s3.amazonaws.com", "team_a", true},
		{"s3://data.example.org", "https://data.example.org", "team", true},
		{"s3://acme/store", "https://s3.amazonaws.com/store", "acme/team", true},
		{"s3://acme.corp/store", "https://corp.s3.amazonaws.com", "acme/store", true},

		{"s3://acme/store", "", "acme/data", false},
		{"s3://acme/store", "https://minio.example.org/s3", "acme/data", false},
		{"s3://acme/store", "https://minio.example.org", "other/acme/store", false},
		{"s3://acme/store", "https://acme.example.org", "data", false},
		{"s3://minio?endpoint=https://minio.example.org:9000", "https://minio.example.org", "data", false},
		{"", "https://minio.example.org/acme", "store", false},
	} {
		s, p := planBucket(t, c.store, c.source, grant.ReadOnly)
		_, err := s.bucketSettings().Command(p.Mounts[0], awscreds.Session{EndpointURL: c.endpoint}, bucket.ProcessConfig{})
		refusal, isRefusal := errors.AsType[*grant.Refusal](err)
		wasRefused := isRefusal && refusal.Code == grant.CodeInvalidSource
		if wasRefused != c.isRefused || (err != nil) != c.isRefused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Package test/chart holds the chart's guard to Config.KeepsStore, with more kinds of changes.
func TestTheAgentRefusesAnotherStoreWhileItHasAWorkspace(t *testing.T) {
	const (
		volume, first = "sharedVolume: {claimName: homes}", `store: {url: "s3://acme?endpoint=https://a"}`
		replaced      = `store: {url: "s3://backup", generation: 1}`
		workspace     = "app@0123456789abcdef"
	)
	for _, c := range []struct{ before, after, workspace, want string }{
		{volume, volume + ", " + first, workspace, "was homes"},
		{volume, "sharedVolume: {claimName: other}", workspace, "was homes"},
		{first, volume, workspace, "was s3://acme"},
		{first, `store: {url: "s3://acme?endpoint=https://b"}`, workspace, "was s3://acme"},
		{first, `store: {url: "s3://acme?endpoint=https://b", sameAs: "s3://acme?endpoint=https://a"}`, workspace, ""},
		{first, first + ", " + volume, workspace, ""},
		{first, volume, "", ""},
		{first, `store: {url: "s3://backup"}`, workspace, "also set store.generation to 1"},
		{first, replaced, workspace, ""},
		{volume, "sharedVolume: {claimName: other}, store: {generation: 1}", workspace, ""},
		{first, "store: {generation: 1}", workspace, "was s3://acme"},
		{replaced, `store: {url: "s3://other", generation: 1}`, workspace, "also set store.generation to 2"},
		{replaced, `store: {url: "s3://backup", generation: 2}`, workspace, ""},
		{replaced, `store: {url: "s3://backup"}`, workspace, "store.generation was 1"},
		{first, replaced + ", pods: {volumeName: other}", workspace, "wait until it is saved"},
	} {
		root, file := t.TempDir(), filepath.Join(t.TempDir(), "layout.json")
		start := func(keys string) error {
			return adoptLayout(layoutOf(parse(t, "{"+keys+", namespaces: [a], agent: {root: "+root+"}}").Config), file, "/", "boot")
		}
		key := plan.CopyKey{Target: "work", Base: grant.Base{Kind: grant.KindEmpty}, Workspace: c.workspace}
		record := overlay.Record{ID: "1", Pod: plan.Ref{UID: "uid", Namespace: "a"}, Key: key}
		dir := filepath.Join(root, cowDir, "copies", record.Name())
		text, err := json.Marshal(record)
		if err := errors.Join(err, start(c.before), os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "copy.json"), text, 0o600)); err != nil {
			t.Fatal(err)
		}
		err = start(c.after)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err, cmdline.Hint(err)), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
