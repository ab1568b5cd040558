package workspaces

import (
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

const (
	waiting = v1alpha1.ReasonInProgress
	failed  = v1alpha1.ReasonSnapshotFailed
)

func testSnapshots(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"a snapshot is stored, outlives its workspace and expires": storedAndExpired,
		"the policy and the author are checked":                    accessIsChecked,
		"only a workspace's user may take its snapshot":            onlyOwnWorkspaces,
		"the newest checkpoint is taken, after a final save":       newestIsTaken,
		"that of a fork outlives the fork and its parent":          snapshotOfFork,
		"the status names a Secret only if the base needs it":      baseIsRecorded,
		"a status that the API server refuses is a failure":        statusIsInvalid,
		"a user's stored bytes are limited":                        storedBytesAreLimited,
		"a slow snapshot delays only those of its user":            slowSnapshot,
		"errors of the store are reported and retried":             storeFails,
		"a full store is a failure":                                storeIsFull,
		"a killed controller completes a snapshot":                 func(f *workspaces) { killedAtEachStep(f, 1, v1alpha1.ReasonStored) },
		"a killed controller cleans up after a failure":            func(f *workspaces) { killedAtEachStep(f, 2<<20, v1alpha1.ReasonLimitExceeded) },
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

// author returns an author who has every right.
func author(name string) v1alpha1.Access {
	return v1alpha1.Access{Author: &v1alpha1.Author{Name: name, Groups: []string{"system:masters"}}}
}

func (f *workspaces) snapshotAs(access v1alpha1.Access, w *v1alpha1.Workspace) *v1alpha1.MountSnapshot {
	f.Helper()
	return f.create(v1alpha1.MountSnapshotSpec{Access: access, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name}, TTLSeconds: 3600})
}

// stall leaves a snapshot in progress, with a directory in which no pack can be stored.
func (f *workspaces) stall(s *v1alpha1.MountSnapshot) {
	f.Helper()
	f.hook = func(_ storagetest.Op, name string, perform func() error) error {
		if strings.HasSuffix(name, ".pack") {
			return os.ErrDeadlineExceeded
		}
		return perform()
	}
	f.expect(s, waiting, "retrying after an error")
	f.hook = performAll
}

func accessIsChecked(f *workspaces) {
	f.must(f.api.Create(f.Context(), &v1alpha1.MountPolicy{
		ObjectMeta: metav1.ObjectMeta{Name: "red"},
		Spec:       v1alpha1.MountPolicySpec{NamespaceSelector: metav1.LabelSelector{MatchLabels: map[string]string{"team": "red"}}},
	}))
	f.user = author("ada")
	w := f.filled("16Mi")
	for text, access := range map[string]v1alpha1.Access{
		"absent does not exist":         {Policy: "absent"},
		"does not select the namespace": {Policy: "red"},
		"ada may not use":               {Author: &v1alpha1.Author{Name: "ada"}},
	} {
		s := f.snapshotAs(access, w)
		f.expect(s, v1alpha1.ReasonPolicyDenied, text)
		f.expectNothingLeft(s)
	}
	f.expectFiles(f.snapshotOf(w, ""), "file")
	f.expectAudited(3, string(grant.CodePolicyDenied))
	f.expectAudited(1, string(grant.CodePolicyDenied), "policy=default user=ada")
}

func onlyOwnWorkspaces(f *workspaces) {
	all := map[string]v1alpha1.Access{"ada": author("ada"), "bob": author("bob"), "a service for ada": {User: "ada"}, "a service": {}}
	for owner := range all {
		f.user = all[owner]
		w := f.filled("16Mi")
		for name, access := range all {
			if s := f.snapshotAs(access, w); name == owner {
				f.expectFiles(s, "file")
			} else {
				f.expect(s, v1alpha1.ReasonPolicyDenied, "of another user")
				f.expectNothingLeft(s)
			}
		}
	}
}

func newestIsTaken(f *workspaces) {
	const warning = "without any later changes on the node"
	w := f.createWorkspace("")
	f.open(w, "a")
	f.expect(f.snapshotOf(w, ""), notKept, "node-mounts save")
	f.save(f.store.SeriesOf(w), "first", 1)
	f.expect(f.snapshotOf(w, ""), v1alpha1.ReasonStored, warning)
	f.deletePod(3600)
	f.expectFiles(f.snapshotOf(w, ""), "first")

	f.deletePod(0)
	s := f.snapshotOf(w, "")
	f.expect(s, waiting, "final save")
	f.expectFiles(f.snapshotAt(w, f.head(w).Newest()), "first")
	f.createPod(metav1.ObjectMeta{Name: f.pod.Name})
	f.grant(v1alpha1.Mount{Target: "work"}.Resume(w))
	f.expect(s, waiting, "final save")
	f.save(f.store.SeriesOf(w), "last", 1)
	f.release(w, "a")
	if f.expectFiles(s, "last"); strings.Contains(s.ReadyCondition().Message, warning) {
		f.Errorf("the condition is %+v", s.ReadyCondition())
	}
}

func snapshotOfFork(f *workspaces) {
	parent := f.filled("16Mi", temporary)
	f.save(f.store.SeriesOf(parent), "inherited", 1)
	fork := f.fork(parent)
	f.save(f.store.SeriesOf(parent), "later", 1)
	f.save(f.store.SeriesOf(fork).Recovered("lost"), "recovered", 1)
	f.expectFiles(f.snapshotOf(fork, "lost"), "inherited", "recovered")
	s := f.snapshotOf(fork, "")
	f.expect(s, v1alpha1.ReasonStored, "")
	f.deleteTemporary(fork)
	f.deleteTemporary(parent)
	f.expectFiles(s, "file", "inherited")
}

// filledOnGit returns a workspace whose spec names a Secret. Its Git base is not stored if base is nil.
func (f *workspaces) filledOnGit(base map[string]string) *v1alpha1.Workspace {
	f.Helper()
	w := f.createWorkspace("64Mi", onFirstURL, func(s *v1alpha1.WorkspaceSpec) { s.Git.SecretName = "token" })
	f.sync(w)
	history := checkpointstest.History{URL: firstURL, Commit: w.Spec.Git.Commit, Git: base, Turns: []checkpointstest.Turn{{}}}
	_, err := history.Save(f.Context(), f.store.SeriesOf(w))
	f.must(err)
	return w
}

func baseIsRecorded(f *workspaces) {
	for secretName, base := range map[string]map[string]string{"token": nil, "": {"README": "text"}} {
		w := f.filledOnGit(base)
		s := f.snapshotOf(w, "")
		f.expect(s, v1alpha1.ReasonStored, "")
		want := v1alpha1.GitSource{URL: firstURL, Commit: w.Spec.Git.Commit, SecretName: secretName}
		if got := s.Status; *got.Base.Git != want || got.Base.Stored != (base != nil) || got.CopySize.String() != "64Mi" {
			f.Errorf("the status is %+v, with the base %+v", got, got.Base.Git)
		}
	}
}

func statusIsInvalid(f *workspaces) {
	w := f.filledOnGit(nil)
	f.changeHead(w, func(head *records.Record) { head.Base.Source = "https://example.org/{app}" })
	s := f.snapshotOf(w, "")
	f.expect(s, failed, "status.base.git.url")
	if head := f.head(s); !head.Newest().Exists() {
		f.Errorf("a status has caused the purge of complete content: %+v", head)
	}
}

func slowSnapshot(f *workspaces) {
	w := f.filled("16Mi")
	slow, next := f.snapshotOf(w, ""), f.snapshotOf(w, "")
	f.user.User = "another"
	others := f.snapshotOf(f.filled("16Mi"), "")
	f.restart()
	isCopying, resume, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	reportCopying := sync.OnceFunc(func() { close(isCopying) })
	f.hook = func(_ storagetest.Op, name string, perform func() error) error {
		if strings.Contains(name, w.Status.StoreID) && strings.HasSuffix(name, ".pack") {
			reportCopying()
			<-resume
		}
		return perform()
	}
	r := f.process().snapshots
	go func() {
		_, err := r.Reconcile(f.Context(), workers.RequestFor(slow))
		ended <- err
	}()
	<-isCopying
	f.expect(next, waiting, "another snapshot of this user")
	f.expectFiles(others, "file")
	close(resume)
	f.must(<-ended)
	f.expectFiles(slow, "file")
	f.expectFiles(next, "file")
}

func storedAndExpired(f *workspaces) {
	w := f.filled("16Mi")
	s := f.snapshotAs(f.user, w)
	f.expectFiles(s, "file")
	for _, dir := range []string{f.volume.Root, filepath.Dir(f.dir(s)), f.dir(s)} {
		if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
			f.Errorf("%s: %v, %v", dir, info, err)
		}
	}
	f.requestPurge(w)
	if f.retain(w); f.hasDir(w) {
		f.Fatal("the workspace is not purged")
	}
	f.expectFiles(s, "file")

	f.clock.SetTime(s.CreationTimestamp.Add(time.Hour - time.Second))
	if result, err := f.settle(s); err != nil || result.RequeueAfter != time.Second || !f.hasDir(s) {
		f.Fatalf("just before the TTL: %+v, %v", result, err)
	}
	f.clock.Step(time.Second)
	if _, err := f.settle(s); err != nil || f.reload(s) {
		f.Errorf("it has not expired: %v", err)
	}
	f.expectNothingLeft(s)
	if log := f.audit.String(); strings.Count(log, "snapshot="+s.Ref()) != 2 || !strings.Contains(log, "store-snapshot") || !strings.Contains(log, "purge-data") {
		f.Errorf("the audit log is %s", log)
	}
}

func storeFails(f *workspaces) {
	w, root := f.filled("16Mi"), f.volume.Root
	resumed := f.snapshotOf(w, "")
	f.hook = func(storagetest.Op, string, func() error) error { return os.ErrDeadlineExceeded }
	f.expect(resumed, waiting, "the store is unavailable")
	f.stall(resumed)
	_, leftOver := f.writeChunk(f.store.SeriesOf(resumed), f.head(resumed), "of the failed attempt")
	f.expectFiles(resumed, "file")
	if _, err := os.Stat(filepath.Join(f.dir(resumed), "packs", leftOver[0].Name)); err == nil {
		f.Error("the snapshot contains a second pack, which is not charged")
	}

	s := f.snapshotOf(w, "")
	f.stall(s)
	f.must(f.api.Delete(f.Context(), s))
	f.volume.Root = filepath.Join(root, "absent")
	if _, err := f.reconcile(s); err == nil {
		f.Error("the removal is not retried")
	}
	f.volume.Root = root
	_, err := f.reconcile(s)
	f.must(err)
	f.expectNothingLeft(s)
	f.writeChunk(f.store.SeriesOf(s), records.Record{Number: 1}, "late")
	f.must(f.sweep())
	f.expectNothingLeft(s)
}

// The store is a tmpfs with few inodes, in the mount namespace of a thread that ends with its goroutine. Other
// threads reach it through /proc.
func storeIsFull(f *workspaces) {
	mounted, done := make(chan error), make(chan struct{})
	defer close(done)
	go func() {
		runtime.LockOSThread()
		err := syscall.Unshare(syscall.CLONE_NEWNS)
		if err == nil {
			err = syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "")
		}
		if err == nil {
			err = syscall.Mount("claim", f.volume.Root, "tmpfs", 0, "nr_inodes=32")
		}
		f.volume.Root = filepath.Join("/proc", strconv.Itoa(syscall.Gettid()), "root", f.volume.Root)
		mounted <- err
		<-done
	}()
	f.must(<-mounted)
	w := f.filled("16Mi")
	for err := error(nil); err == nil; {
		_, err = os.MkdirTemp(f.volume.Root, "filler")
	}
	f.expect(f.snapshotOf(w, ""), v1alpha1.ReasonNoSpace, "the shared volume is full")
}

// killedAtEachStep takes a snapshot with a controller that is killed just before each of its writes, and at the
// next attempt just after it. Then it deletes the snapshot.
func killedAtEachStep(f *workspaces, fileSize int, reason string) {
	w := f.filledLeaving(1 << 20)
	f.save(f.store.SeriesOf(w), "file", fileSize)
	s := f.snapshotAs(f.user, w)
	kills := 0
	f.write = func(send func() error) error {
		if kills++; kills%2 == 0 {
			f.must(send())
		}
		runtime.Goexit()
		return nil
	}
	for before := -1; before != kills; {
		before = kills
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_, _ = f.reconcile(s) // the state is checked instead
		}()
		<-ended
		f.reload(s)
		if f.hasDir(s) && s.Annotations[v1alpha1.StoreIDAnnotation] == "" {
			f.Fatalf("after %d kills, a restored object would be taken again: %+v", kills, s)
		}
	}
	if s.ReadyCondition().Reason != reason || f.hasDir(s) != (reason == v1alpha1.ReasonStored) {
		f.Fatalf("the directory exists: %t; the status is %+v", f.hasDir(s), s.Status)
	}
	f.must(f.api.Delete(f.Context(), s))
	if f.reload(s) {
		f.Errorf("its deletion waits for %v", s.Finalizers)
	}
	f.write = func(send func() error) error { return send() }
	_, err := f.reconcile(s)
	f.must(err)
	f.clock.Step(2 * time.Hour) // its TTL
	f.must(f.sweep())
	f.expectNothingLeft(s)
}
