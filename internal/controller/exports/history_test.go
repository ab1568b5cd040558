package exports_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrlclient "sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	repository = "https://example.org/app"
	commit     = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
)

func gitRule(url string, shared v1alpha1.CopyOnWriteRule) v1alpha1.Rule {
	return v1alpha1.Rule{Git: &v1alpha1.GitRule{URL: url}, CopyOnWrite: &shared}
}

// threeTurns has notes and content with the word "private", which the audit log must never have.
func threeTurns() checkpointstest.History {
	return checkpointstest.History{
		URL: repository, Commit: commit,
		Git: map[string]string{".git/HEAD": "base", ".gitignore": "*.log\n", "README": "private base\n", "src/main": "zero\n"},
		Turns: []checkpointstest.Turn{
			{Note: "private one", Files: map[string]string{"src/main": "one\n", "draft": "private draft\n"}},
			{Files: map[string]string{"src/main": "two\n"}},
			{Note: "private three", Files: map[string]string{"src/main": "two\n", "new": "three\n", "run.log": "", ".git/HEAD": "moved"}},
		},
	}
}

// gitWorkspace creates a workspace of ada with that content, and returns its checkpoints too.
func (f *fixture) gitWorkspace(t *testing.T, h checkpointstest.History) (client.Export, records.Series, []client.Checkpoint) {
	e, series := f.workspaceOn(t, grant.Base{Kind: grant.KindGit, Source: h.URL, Revision: h.Commit})
	_, err := h.Save(t.Context(), series)
	must(t, err)
	all, err := e.Checkpoints(t.Context())
	must(t, err)
	return e, series, all
}

func (f *fixture) setStatus(t *testing.T, e client.Export, change func(*v1alpha1.WorkspaceStatus)) {
	var w v1alpha1.Workspace
	must(t, f.admin.Get(t.Context(), ctrlclient.ObjectKey{Namespace: e.Namespace, Name: e.Spec.WorkspaceName}, &w))
	change(&w.Status)
	must(t, f.admin.Status().Update(t.Context(), &w))
}

func at(e client.Export, checkpoint client.Checkpoint) client.Export {
	e.Checkpoint = &checkpoint
	return e
}

func since(e client.Export, checkpoint client.Checkpoint) client.Export {
	e.Since = &checkpoint
	return e
}

func wantFile(t *testing.T, e client.Export, path, want string) {
	t.Helper()
	var content strings.Builder
	if err := e.File(t.Context(), &content, path); content.String() != want || err != nil {
		t.Errorf("%s has %q, %v, want %q", path, &content, err, want)
	}
}

func wantNames(t *testing.T, e client.Export, path string, want ...string) {
	t.Helper()
	entries, err := e.ListDir(t.Context(), path)
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name)
	}
	if !slices.Equal(names, want) || err != nil {
		t.Errorf("%q has %q, %v, want %q", path, names, err, want)
	}
}

func wantDiff(t *testing.T, e client.Export, ignored int, want ...string) {
	t.Helper()
	diff, err := e.Diff(t.Context())
	var changes []string
	for _, c := range diff.Changes {
		changes = append(changes, c.Type+" "+c.Path)
	}
	if !slices.Equal(changes, want) || len(diff.IgnoredPaths) != ignored || err != nil {
		t.Errorf("the diff has %q and %d more, %v, want %q and %d", changes, len(diff.IgnoredPaths), err, want, ignored)
	}
}

func (f *fixture) checkpointsAreRead(t *testing.T) {
	e, series, all := f.gitWorkspace(t, threeTurns())
	first, second, third := all[0], all[1], all[2]
	head, err := series.Head(t.Context())
	must(t, err)
	stored := head.Checkpoints[0]
	want := client.Checkpoint{
		Namespace: namespace, Workspace: e.Spec.WorkspaceName, Number: stored.Number, Digest: stored.Root.String(),
		SavedAt: first.SavedAt, Note: "private one", AddedBytes: stored.Added,
	}
	if first != want || first.SavedAt.Unix() != stored.SavedAt.Unix() {
		t.Errorf("the first checkpoint is %+v, want %+v", first, stored)
	}

	wantNames(t, e, "", ".git", ".gitignore", "README", "new", "run.log", "src")
	wantNames(t, at(e, first), "/", ".git", ".gitignore", "README", "draft", "src")
	wantFile(t, e, "README", "private base\n")
	for content, checkpoint := range map[string]client.Checkpoint{"zero\n": {}, "one\n": first, "two\n": {Number: second.Number}} {
		wantFile(t, at(e, checkpoint), "src/main", content)
	}
	wantReason(t, e.File(t.Context(), io.Discard, "draft"), v1alpha1.ReasonFileNotFound, "does not exist")
	wantReason(t, e.File(t.Context(), io.Discard, "src"), v1alpha1.ReasonFileNotFound, "not a regular file")
	_, err = e.ListDir(t.Context(), "README")
	wantReason(t, err, v1alpha1.ReasonFileNotFound, "not a directory")

	wantDiff(t, e, 2, "A new", "M src/main")
	wantDiff(t, since(at(e, second), first), 0, "D draft", "M src/main")
	wantDiff(t, since(at(e, second), third), 2, "D new")
	lastTurn := since(e, second)
	lastTurn.Ignored = true
	wantDiff(t, lastTurn, 0, "M .git/HEAD", "A new", "A run.log")
	var patch strings.Builder
	err = since(e, first).Patch(t.Context(), &patch)
	if !strings.Contains(patch.String(), "-one\n+two\n") || err != nil {
		t.Errorf("the patch is, after %v:\n%s", err, &patch)
	}
	files := slices.DeleteFunc(members(t, since(e, second), true), func(name string) bool { return strings.HasSuffix(name, "/") })
	if !slices.Equal(files, []string{".git/HEAD", "new", "run.log"}) {
		t.Errorf("the tar of the last turn has %q", files)
	}

	workspace := "workspace=" + e.Spec.WorkspaceName
	f.wantAudit(t, "action=export", workspace, "content=checkpoints")
	f.wantAudit(t, "action=export", workspace, "content=file path=src/main", "digest="+first.Digest, fmt.Sprint("checkpoint=", first.Number, " "))
	f.wantAudit(t, "action=export", workspace, "content=patch", fmt.Sprint("checkpoint=", third.Number, " since=", first.Number, " "))
	if log, err := os.ReadFile(f.audit.Name()); bytes.Contains(log, []byte("private")) || err != nil {
		t.Errorf("the audit log has a note or content, %v:\n%s", err, log)
	}
}

func (f *fixture) missingCheckpoints(t *testing.T) {
	e, series, all := f.gitWorkspace(t, threeTurns())
	_, err := series.Update(t.Context(), func(r *records.Record) error {
		r.Checkpoints = slices.Delete(r.Checkpoints, 1, 2)
		return nil
	})
	must(t, err)
	for _, thinned := range []client.Export{at(e, all[1]), since(e, all[1])} {
		_, err := thinned.Diff(t.Context())
		wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, fmt.Sprint("are ", all[0].Number, " (saved at "))
		wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, fmt.Sprint("and ", all[2].Number, " (saved at "))
	}
	f.wantAudit(t, "action=refuse", "workspace="+e.Spec.WorkspaceName, "reason=CheckpointNotFound", fmt.Sprint("since=", all[1].Number, " "))

	recurred := all[0]
	recurred.Digest = all[2].Digest
	wantReason(t, at(e, recurred).File(t.Context(), io.Discard, "README"), v1alpha1.ReasonCheckpointNotFound, "another digest")

	otherName, otherNamespace := all[0], all[0]
	otherName.Workspace = "other"
	otherNamespace.Namespace = "other"
	_, err = since(e, otherName).Diff(t.Context())
	wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, "does not descend from other")
	for _, foreign := range []client.Export{at(e, otherName), since(e, otherNamespace), at(e, otherNamespace)} {
		if _, err := foreign.Diff(t.Context()); !errors.Is(err, client.ErrForeignCheckpoint) {
			t.Errorf("with a checkpoint of another workspace, the error is %v", err)
		}
	}
}

// dropBefore has the writer drop the checkpoints before one, which deletes and rewrites packs.
func dropBefore(t *testing.T, series records.Series, c client.Checkpoint) {
	before, err := series.Update(t.Context(), func(r *records.Record) error { return r.RequestDrop(c.Number, c.Number, pack.Digest{}) })
	must(t, err)
	after, err := checkpoints.Writer{Series: series, ID: "writer", Size: 1 << 30}.DropHistory(t.Context(), c.Number)
	must(t, err)
	if slices.Equal(before.Packs, after.Packs) {
		t.Fatal("no pack was dropped")
	}
}

func (f *fixture) pruneDuringTransfer(t *testing.T) {
	h := threeTurns()
	content := large()["large"]
	h.Turns[0].Files["large"] = content
	h.Turns[1].Files["large"] = content
	e, series, all := f.gitWorkspace(t, h)

	var received bytes.Buffer
	prune := sync.OnceFunc(func() { dropBefore(t, series, all[1]) })
	err := since(at(e, all[1]), all[2]).Tar(t.Context(), io.MultiWriter(writerFunc(prune), &received), false)
	if !strings.Contains(received.String(), content) || err != nil {
		t.Errorf("the tar has %d bytes without the large file, %v", received.Len(), err)
	}

	prune = sync.OnceFunc(func() { dropBefore(t, series, all[2]) })
	err = since(at(e, all[1]), all[2]).Tar(t.Context(), writerFunc(prune), false)
	wantReason(t, err, v1alpha1.ReasonCheckpointNotFound, fmt.Sprint("the nearest is ", all[2].Number))
}

func (f *fixture) unsavedIsRead(t *testing.T) {
	h := threeTurns()
	h.Turns = nil
	e, _, all := f.gitWorkspace(t, h)
	warning := ""
	e.Warn = func(message string) { warning = message }
	wantNames(t, e, "src", "main")
	wantFile(t, e, "src/main", "zero\n")
	wantDiff(t, e, 0)
	if len(all) > 0 || !strings.Contains(warning, "not been saved yet, and the Pod sandbox may have changes") {
		t.Errorf("the checkpoints are %v, and the warning is %q", all, warning)
	}

	// The store has gone back to before a save that the status knows.
	f.setStatus(t, e, func(s *v1alpha1.WorkspaceStatus) { s.SavedAt = new(metav1.Now()) })
	wantReason(t, e.File(t.Context(), io.Discard, "src/main"), v1alpha1.ReasonExportFailed, "the store has no checkpoint")
}

func (f *fixture) unstoredBase(t *testing.T) {
	h := threeTurns()
	h.Git = nil
	e, _, _ := f.gitWorkspace(t, h)
	var warnings strings.Builder
	e.Warn = func(message string) { warnings.WriteString(message) }
	wantFile(t, e, "new", "three\n")
	wantReason(t, e.File(t.Context(), io.Discard, "README"), v1alpha1.ReasonExportFailed, "the base is not in the store")
	err := e.Patch(t.Context(), io.Discard)
	wantReason(t, err, v1alpha1.ReasonExportFailed, "a patch needs the Git base")
	wantNames(t, e, "", ".git", "new", "run.log", "src")
	wantDiff(t, e, 1, "A new", "A run.log", "A src/", "A src/main")
	for _, want := range []string{"lists only the changes", "files of the Git base were not applied"} {
		if !strings.Contains(warnings.String(), want) {
			t.Errorf("the warnings %q lack %q", &warnings, want)
		}
	}

	h.Turns = nil
	e, _, _ = f.gitWorkspace(t, h)
	_, err = e.ListDir(t.Context(), "")
	wantReason(t, err, v1alpha1.ReasonExportFailed, "never been saved")
}

func formats() []export.Format {
	return []export.Format{export.Archive, export.Checkpoints, export.Directory, export.File, export.Diff, export.Patch, export.Promotion, export.Tar, export.TarWithGit}
}

// start sends any request, also one that no client of ours would, and waits for the start of its response.
func (f *fixture) start(t *testing.T, e client.Export, format export.Format, options string) (response io.Reader) {
	token := rand.Text()
	o := f.create(t, e, token)
	await.Within(time.Minute).Every(10*time.Millisecond).NoError(t, "the server is not busy", func() (err error) {
		response, err = f.request(t, o, token, format, options)
		return err
	})
	return response
}

// raw sends an unvalidated request, and returns the content and the result of the response.
func (f *fixture) raw(t *testing.T, e client.Export, format export.Format, options string) (string, export.Result) {
	var content strings.Builder
	result, err := export.Copy(&content, f.start(t, e, format, options))
	must(t, err)
	return content.String(), result
}

func (f *fixture) snapshotHasNoHistory(t *testing.T) {
	// No real snapshot has a second checkpoint, but the server must not rely on that.
	e, series := f.snapshot(t, "ada", map[string]string{"kept": ""})
	head, err := series.Head(t.Context())
	must(t, err)
	older := save(t, series, map[string]string{"deleted": "secret"}).Newest()
	_, err = series.Update(t.Context(), func(r *records.Record) error {
		r.Checkpoints = []records.Checkpoint{older}
		r.AddCheckpoint(head.Newest())
		return nil
	})
	must(t, err)
	wantNames(t, e, "", "kept")

	for _, format := range formats() {
		for _, options := range []string{fmt.Sprint("checkpoint=", older.Number), fmt.Sprint("since=", older.Number), "checkpoint=0"} {
			if format == export.File {
				options += "&path=deleted"
			}
			if content, result := f.raw(t, e, format, options); content != "" || result.Reason != v1alpha1.ReasonExportFailed {
				t.Errorf("%s with %s gives %q, %+v", format, options, content, result)
			}
		}
	}
	_, err = e.Checkpoints(t.Context())
	wantReason(t, err, v1alpha1.ReasonExportFailed, "only a workspace has checkpoints")
	if content, _ := f.raw(t, e, export.Promotion, ""); content != "" {
		t.Errorf("a snapshot has the promotion %s", content)
	}
	f.wantAudit(t, "action=refuse", "snapshot="+e.Spec.SnapshotName, "content=file path=deleted", fmt.Sprint("checkpoint=", older.Number, " "))
}

// newPolicy returns the name of a new policy with one rule.
func (f *fixture) newPolicy(t *testing.T, rule v1alpha1.Rule) string {
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{GenerateName: "policy-"}, Spec: v1alpha1.MountPolicySpec{Allow: []v1alpha1.Rule{rule}}}
	must(t, f.admin.Create(t.Context(), p))
	return p.Name
}

// wantEveryFormat checks every format for one access. reason is "" if it may read.
func (f *fixture) wantEveryFormat(t *testing.T, who string, e client.Export, access v1alpha1.Access, reason string) {
	t.Helper()
	e.Spec.Access = access
	for _, format := range formats() {
		options := map[export.Format]string{export.File: "checkpoint=0&path=README", export.Directory: "checkpoint=0"}[format]
		content, result := f.raw(t, e, format, options)
		if hasContent := content != ""; result.Reason != reason || hasContent != (reason == "") {
			t.Errorf("%s gets %d bytes of %s, and %+v", who, len(content), format, result)
		}
	}
}

func (f *fixture) readersAreMounters(t *testing.T) {
	const denied = v1alpha1.ReasonPolicyDenied
	e, series, _ := f.gitWorkspace(t, threeTurns())
	shared := []string{e.Spec.WorkspaceName}
	sharing := f.newPolicy(t, gitRule(repository, v1alpha1.CopyOnWriteRule{WorkspaceNames: shared}))
	otherService := f.newPolicy(t, gitRule(repository, v1alpha1.CopyOnWriteRule{}))
	otherURL := f.newPolicy(t, gitRule("https://example.org/other", v1alpha1.CopyOnWriteRule{WorkspaceNames: shared}))
	f.wantEveryFormat(t, "its user", e, v1alpha1.Access{User: "ada"}, "")
	f.wantEveryFormat(t, "a service for another user", e, v1alpha1.Access{User: "bob"}, denied)
	f.wantEveryFormat(t, "another service's user with the same name", e, v1alpha1.Access{User: "ada", Policy: otherService}, denied)
	f.wantEveryFormat(t, "a service without a user", e, v1alpha1.Access{}, denied)
	f.wantEveryFormat(t, "an author with its user's name", e, v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada", Groups: []string{"system:masters"}}}, denied)
	f.wantEveryFormat(t, "a user with whom it is shared", e, v1alpha1.Access{User: "bob", Policy: sharing}, "")
	f.wantEveryFormat(t, "its user, under a policy without its URL", e, v1alpha1.Access{User: "ada", Policy: otherURL}, denied)
	f.wantAudit(t, "action=refuse", "workspace="+e.Spec.WorkspaceName, "user=bob", "content=file path=README", "checkpoint=0", "POLICY_DENIED")

	f.setStatus(t, e, func(s *v1alpha1.WorkspaceStatus) {
		s.Snapshot = v1alpha1.BaseSnapshot{Ref: "bobs@id-bobs@" + pack.Sum(nil).String(), Shared: true}
	})
	withSnapshot := f.newPolicy(t, gitRule(repository, v1alpha1.CopyOnWriteRule{SnapshotNames: []string{"bobs"}, WorkspaceNames: shared}))
	f.wantEveryFormat(t, "its user, while its base snapshot is shared", e, v1alpha1.Access{User: "ada", Policy: withSnapshot}, "")
	f.wantEveryFormat(t, "its user, once its base snapshot is not shared", e, v1alpha1.Access{User: "ada"}, denied)

	// The policy is checked against the status, which lags behind the store.
	_, err := series.Update(t.Context(), func(r *records.Record) error {
		r.Base.Source = "https://example.org/forbidden"
		return nil
	})
	must(t, err)
	f.wantEveryFormat(t, "its user, after a fetch from another URL", e, v1alpha1.Access{User: "ada", Policy: withSnapshot}, v1alpha1.ReasonExportFailed)
}

func (f *fixture) burstOfReads(t *testing.T) {
	e, _, _ := f.gitWorkspace(t, threeTurns())
	var reads errgroup.Group
	for range 40 {
		reads.Go(func() error { return e.File(t.Context(), io.Discard, "README") })
	}
	must(t, reads.Wait())
}

func (f *fixture) readsWaitForMemory(t *testing.T) {
	e, series, _ := f.gitWorkspace(t, threeTurns())
	head, err := series.Update(t.Context(), func(r *records.Record) error {
		for range 2 { // their indexes take 6 MiB
			r.Packs = append(r.Packs, pack.Pack{Name: r.NewPackName(), Size: 1 << 24, Chunks: pack.MaxPackChunks})
		}
		return nil
	})
	must(t, err)
	f.server.Indexes().Bytes = 5 << 20
	fork, _ := f.fork(t, series) // it reads its parent's indexes
	wantReason(t, fork.File(t.Context(), io.Discard, "README"), v1alpha1.ReasonExportFailed, "too many chunks")

	f.server.Indexes().Bytes = 8 << 20
	release, err := f.server.Indexes().Acquire(head)
	must(t, err)
	if all, err := e.Checkpoints(t.Context()); len(all) != 3 || err != nil {
		t.Errorf("the checkpoints are %v, %v", all, err)
	}

	// The response starts with the first empty frame, which the server sends while it waits.
	response := f.start(t, e, export.File, "path=README")
	release()
	if result, err := export.Copy(io.Discard, response); result.Reason != "" || err != nil {
		t.Errorf("the result is %+v, %v", result, err)
	}
}
