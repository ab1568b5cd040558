package buckets

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/s3test"
)

// reader is a Pod with a read-only grant, and the controller's copy of the Secret "models".
type reader struct {
	*agenttest.Pod
	w     *world
	mount grant.Mount
}

func (w *world) reader(p *agenttest.Pod, data map[string][]byte, edits ...func(*grant.Mount)) reader {
	r := reader{p, w, bucketGrant(bucketName, grant.ReadOnly)}
	r.mount.Secret = secret.CopyName(p.UID, "models")
	for _, edit := range edits {
		edit(&r.mount)
	}
	r.setSecret(data)
	r.Grant(r.mount)
	return r
}

func (r reader) setSecret(data map[string][]byte) { r.w.secrets.Put(r.Pod, r.mount.Secret, data) }

// readyReaders grants the bucket to n Pods at the same time.
func (w *world) readyReaders(name string, n int, data map[string][]byte) (all []reader) {
	w.t.Helper()
	for i := range n {
		all = append(all, w.reader(w.RunningPod(name+itoa(i)), data))
	}
	w.awaitAll(all, isReady)
	return all
}

func (w *world) awaitAll(all []reader, matches func(*grant.Status) bool) {
	w.t.Helper()
	await.Until(w.t, "the status of all Pods", func() bool {
		return len(slices.DeleteFunc(slices.Clone(all), func(r reader) bool {
			r.Reconcile()
			return r.Status() != nil && matches(r.Status())
		})) == 0
	})
}

// download reads an object that no cache has, which needs credentials.
func (r reader) download() error {
	r.w.objects++
	name := "new" + itoa(r.w.objects)
	_, err := r.Ctr.ReadFile(in + "data/" + name)
	return err
}

func (w *world) wantDaemons(n int) {
	w.t.Helper()
	await.Until(w.t, itoa(n)+" daemons", func() bool { return len(w.supervisor.Children()) == n })
}

// newSharingWorld has objects for reader.download, and a clock that decides when Secrets are read again.
func newSharingWorld(t *testing.T) (*world, *clocktesting.FakeClock) {
	t.Parallel()
	w, clock := newWorld(t), clocktesting.NewFakeClock(time.Now())
	for i := range 20 {
		w.s3.Put(bucketName, "new"+itoa(i+1), []byte("new"))
	}
	w.s3.Put(bucketName, "model", []byte("weights"))
	w.credentialClock = clock
	w.restart()
	return w, clock
}

// servedKey asks for credentials as the oldest daemon does, and returns their access key ID.
func (w *world) servedKey() string {
	w.t.Helper()
	use := w.supervisor.Children()[0].Use
	req, err := http.NewRequestWithContext(w.t.Context(), http.MethodGet, w.setting(use, "environ", "AWS_CONTAINER_CREDENTIALS_FULL_URI"), http.NoBody)
	must(w.t, err)
	req.Header.Set("Authorization", w.tokenOf(use))
	resp, err := http.DefaultClient.Do(req)
	must(w.t, err)
	defer resp.Body.Close()
	var served struct{ AccessKeyID string }
	must(w.t, json.NewDecoder(resp.Body).Decode(&served))
	return served.AccessKeyID
}

func TestPodsShareOneDaemonUntilTheLastLeaves(t *testing.T) {
	w, _ := newSharingWorld(t)
	key := w.s3.Key().Data()
	first := w.readyReaders("first", 1, key)[0]
	all := w.readyReaders("pod", 3, key)
	daemon := w.supervisor.Children()[0]
	cache := w.setting(daemon.Use, "cmdline", "--cache-dir")
	for _, r := range all {
		if got, err := r.Ctr.ReadFile(in + "data/model"); err != nil || string(got) != "weights" {
			t.Fatalf("%q, %v", got, err)
		}
		wants(t, "writing", r.Ctr.WriteFile(in+"data/x", nil, 0o644), unix.EROFS)
	}
	if gets := w.s3.Stats()["get"]; gets != 1 {
		t.Fatalf("%d downloads", gets)
	}
	stays, holds, idle := all[0], all[1], all[2]
	open, err := stays.Ctr.Hold(in + "data/new20")
	must(t, err)
	held, err := holds.Ctr.Hold(in + "data/model")
	must(t, err)

	must(t, first.Ctr.Stop())
	w.secrets.Delete(first.Pod, first.mount.Secret)
	w.API.Delete(first.UID)
	first.Reconcile()
	must(t, stays.download())
	w.restart()
	late := w.readyReaders("late", 1, key)[0]
	must(t, late.download())

	idle.Grant()
	idle.MustReport(grant.StateReady, nil, nil)
	wants(t, "after the revocation", idle.download(), unix.ENOENT)
	holds.Grant()
	holds.MustReport(grant.StateDegraded, nil, map[string]grant.Code{"data": grant.CodeHeld})
	must(t, holds.Ctr.Drop(held))
	holds.AwaitStatus(isReady)
	late.Grant()
	late.AwaitStatus(isReady)
	if got, err := stays.Ctr.HeldRead(open); err != nil || string(got) != "new" {
		t.Errorf("the remaining Pod reads %q, %v", got, err)
	}
	if now := w.supervisor.Children(); len(now) != 1 || now[0].ID != daemon.ID {
		t.Errorf("the daemons are %v, want %v", now, daemon)
	}

	stays.Grant()
	stays.MustReport(grant.StateReady, nil, nil) // the last Pod's files are cut off
	w.wantDaemons(0)
	await.Until(w.t, "the cache is removed", func() bool { _, err := os.Stat(cache); return errors.Is(err, os.ErrNotExist) })
}

// The guide and docs/reference/security.md state this limit, and its two remedies.
func TestAHeldDirectoryOfASharedBucketReadsLaterObjectsUntilItsPodEnds(t *testing.T) {
	w, _ := newSharingWorld(t)
	w.s3.Put(bucketName, "dir/file", nil)
	all := w.readyReaders("pod", 3, w.s3.Key().Data())
	for _, r := range all {
		must(t, r.Ctr.Chdir(in+"data/dir"))
	}
	deleted, revoked, last := all[0], all[1], all[2]
	for _, r := range []reader{deleted, revoked} {
		r.Grant()
		r.MustReport(grant.StateDegraded, nil, map[string]grant.Code{"data": grant.CodeHeld})
	}
	w.s3.Put(bucketName, "later", []byte("published later"))
	await.Until(w.t, "the revoked Pod reads the later object", func() bool {
		got, _ := deleted.Ctr.ReadFile("../later")
		return string(got) == "published later"
	})

	must(t, deleted.Ctr.Stop())
	deleted.AwaitStatus(func(s *grant.Status) bool { return len(s.Failed) == 0 })

	// A daemon that no other Pod shares is cut off, also for a Pod that was revoked earlier.
	last.Grant()
	last.MustReport(grant.StateReady, nil, nil)
	for _, r := range []reader{revoked, last} {
		_, err := r.Ctr.ReadFile("../later")
		wants(t, "reading without a daemon", err, unix.ENOTCONN)
	}
}

func TestSimultaneousGrantsShareADaemonAndItsReplacements(t *testing.T) {
	w, _ := newSharingWorld(t)
	all := w.readyReaders("pod", 3, w.s3.Key().Data())
	kill := func() { must(t, unix.Kill(w.supervisor.PID(w.supervisor.Children()[0].Use), unix.SIGKILL)) }
	for i, fail := range []func(){
		kill,
		func() { w.supervisor.Kill(); w.supervisor.Start() },
		func() { w.StopAgent(); kill(); w.wantDaemons(0); w.restart() },
	} {
		w.wantDaemons(1)
		fail()
		w.awaitAll(all, agenttest.Remounted("data", i+1))
		for _, r := range all {
			must(t, r.download())
		}
	}
	w.wantDaemons(1)
}

func TestOnlyIdenticalGrantsShareADaemon(t *testing.T) {
	w, _ := newSharingWorld(t)
	key := w.s3.Key()
	w.readyReaders("first", 1, key.Data())
	forged := key
	forged.SecretAccessKey = "guessed"
	w.reader(w.RunningPod("forger"), forged.Data()).AwaitStatus(failedWith("SECRET_REFUSED"))
	w.reader(w.RunningPod("empty"), nil).AwaitStatus(failedWith("SECRET_REFUSED"))
	noSecret := func(m *grant.Mount) { m.Secret = "" }
	w.reader(w.RunningPod("unsigned"), nil, noSecret).AwaitStatus(failedWith("SECRET_REFUSED"))

	daemons := 1
	adds := func(n int, r reader) {
		t.Helper()
		r.AwaitStatus(isReady)
		daemons += n
		if got := w.supervisor.Children(); len(got) != daemons {
			t.Fatalf("%s: the daemons are %v, want %d", r.UID, got, daemons)
		}
	}
	for name, edit := range map[string]func(*grant.Mount){
		"prefix":  func(m *grant.Mount) { m.Source += "/prefix" },
		"noexec":  func(m *grant.Mount) { m.AllowExec = false },
		"owner":   func(m *grant.Mount) { m.Owner = "7:7" },
		"secret":  func(m *grant.Mount) { m.Secret += "-2" },
		"writer":  func(m *grant.Mount) { m.Mode = grant.ReadWrite },
		"writer2": func(m *grant.Mount) { m.Mode = grant.ReadWrite },
	} {
		adds(1, w.reader(w.RunningPod(name), key.Data(), edit))
	}
	foreign := w.RunningPod("namespace")
	w.API.Update(foreign.UID, func(p *plan.Pod) { p.Namespace = "other" })
	adds(1, w.reader(foreign, key.Data()))
	adds(1, w.reader(w.RunningPod("keys"), w.s3.Key().Data()))
	adds(1, w.reader(w.RunningPodInUserNamespace("userns", 1<<20), key.Data()))
	adds(0, w.reader(w.RunningPod("target"), key.Data(), func(m *grant.Mount) { m.Target = "elsewhere" }))
	w.makePublic()
	adds(1, w.reader(w.RunningPod("public"), nil, noSecret))
	adds(0, w.reader(w.RunningPod("public2"), nil, noSecret))
}

func TestASharedDaemonGetsOnlyKeysThatAllItsPodsHave(t *testing.T) {
	w, clock := newSharingWorld(t)
	old, rotated := w.s3.Key(), w.s3.Key()
	all := append(w.readyReaders("first", 1, old.Data()), w.readyReaders("pod", 4, old.Data())...)
	wantServed := func(after time.Duration, want s3test.Credentials) {
		t.Helper()
		clock.Step(after)
		if got := w.servedKey(); got != want.AccessKeyID {
			t.Fatalf("the daemon gets the key %q, want %q", got, want.AccessKeyID)
		}
	}
	const reread = 6 * time.Second
	for _, r := range all {
		wantServed(reread, old)
		r.setSecret(rotated.Data())
	}
	wantServed(reread, rotated)
	all = append(all, w.readyReaders("late", 1, rotated.Data())...)
	w.wantDaemons(1)
	wantServed(0, rotated)

	deleted, emptied, terminating, forger, moved, stays := all[0], all[1], all[2], all[3], all[4], all[5]
	mounts := w.mountIDs(stays.Pod)
	w.secrets.Delete(deleted.Pod, deleted.mount.Secret)
	emptied.setSecret(nil)
	w.API.Update(terminating.UID, func(p *plan.Pod) { p.Terminating, p.GracePeriod = true, hour })
	terminating.setSecret(nil)
	forger.setSecret(s3test.Credentials{AccessKeyID: rotated.AccessKeyID, SecretAccessKey: "guessed"}.Data())
	moved.setSecret(old.Data())
	wantServed(reread, rotated)
	w.awaitAll([]reader{deleted, emptied}, failedWith("SECRET_REFUSED"))
	terminating.AwaitEnqueuedStatus(func(st *grant.Status) bool { return len(st.Mounted) == 0 })
	wantServed(credentials.RotationTimeout, rotated)
	forger.AwaitStatus(failedWith("SECRET_REFUSED"))
	for _, r := range all[:4] {
		wants(t, r.UID, r.download(), unix.ENOENT)
	}
	moved.AwaitStatus(func(st *grant.Status) bool { return isReady(st) && w.mountIDs(moved.Pod) != "" })
	must(t, moved.download())
	w.wantDaemons(2)
	stays.MustReport(grant.StateReady, []string{"data"}, nil)
	must(t, stays.download())
	if w.mountIDs(stays.Pod) != mounts {
		t.Error("the remaining Pod was remounted")
	}
}
