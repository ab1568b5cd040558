package supervisor_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/node/supervisor/supervisortest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestAChildThatDoesNotStopIsKilledAfterItsGrace(t *testing.T) {
	w := newWorld(t)
	k := w.start(nil, "stubborn")
	nextReport[int](t, k)
	if err := w.Stop(t.Context(), k.ID, 10*time.Minute); err != nil {
		t.Fatal(err)
	}
	if polled(t, k.pidfd) {
		t.Error("it was killed before its grace was over")
	}
	// A shorter grace counts, a longer one does not.
	for _, grace := range []time.Duration{100 * time.Millisecond, time.Hour} {
		if err := w.Stop(t.Context(), k.ID, grace); err != nil {
			t.Fatal(err)
		}
	}
	if exit := w.waitFor(k); exit.Signal != unix.SIGKILL || exit.Code != -1 || exit.OutOfMemory {
		t.Errorf("exit %+v", exit)
	}
	k = w.start(nil, "stubborn")
	nextReport[int](t, k)
	if err := w.Stop(t.Context(), k.ID, -1); err != nil {
		t.Fatal(err)
	}
	if exit := w.waitFor(k); exit.Signal != unix.SIGKILL {
		t.Errorf("exit %+v", exit)
	}
}

func TestAChildThatExceedsItsMemoryLimitIsKilled(t *testing.T) {
	w := newWorld(t)
	modest := w.start(func(s *supervisor.Start) { s.Memory = 1 << 30 }, "eat", "1000")
	nextReport[int](t, modest)
	free := w.start(nil, "eat", "100000000")
	nextReport[int](t, free)
	k := w.start(func(s *supervisor.Start) { s.Memory = 64 << 20 }, "eat", "100000000")
	exit := w.waitFor(k)
	if !exit.OutOfMemory || exit.Signal != unix.SIGKILL || !strings.Contains(exit.String(), "memory") {
		t.Errorf("exit %+v", exit)
	}
	if polled(t, modest.pidfd) || polled(t, free.pidfd) {
		t.Error("a child within its memory was ended")
	}
}

func TestTheLargestChildOfAPodIsKilledIfItsChildrenUseTooMuchTogether(t *testing.T) {
	w := newWorld(t)
	start := func(use, bytes string) *testChild {
		return w.start(func(s *supervisor.Start) { s.Use, s.Memory = use, 96<<20 }, "eat", bytes)
	}
	other, largest := start("other/a", "55000000"), start("pod/largest", "50000000")
	nextReport[int](t, largest)
	for range 10 {
		start("pod/small", "42000000")
	}
	if exit := w.waitFor(largest); !exit.OutOfMemory || polled(t, other.pidfd) {
		t.Errorf("exit %+v", exit)
	}
}

// A process that outlived its child could read the token of a later child with the same UID.
func TestHelpersExitWithTheirChild(t *testing.T) {
	for _, escape := range []string{"none", "setsid", "setpgid"} {
		t.Run(escape, func(t *testing.T) {
			w := newWorld(t)
			k := w.start(nil, "parent", escape)
			helper, err := os.FindProcess(nextReport[int](t, k))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = helper.Kill() }() // if it has escaped
			if n := len(processesOf(ada)); n != 2 {
				t.Fatalf("%d processes", n)
			}
			if err := w.Stop(t.Context(), k.ID, time.Minute); err != nil {
				t.Fatal(err)
			}
			if exit := w.waitFor(k); exit.Code != 0 || exit.Output != "goodbye" {
				t.Errorf("exit %+v", exit)
			}
			await.Until(t, "the helper has ended", func() bool { return len(processesOf(ada)) == 0 })
		})
	}
}

func TestAProcessThatHoldsAChildsOutputDelaysNothing(t *testing.T) {
	w := newWorld(t)
	k := w.start(nil, "wait")
	output, err := os.OpenFile(fmt.Sprintf("/proc/%d/fd/1", nextReport[int](t, k)), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	if err := w.Stop(t.Context(), k.ID, time.Minute); err != nil {
		t.Fatal(err)
	}
	if exit := w.waitFor(k); exit.Code != 7 || !strings.Contains(exit.Output, "stopped in order") {
		t.Errorf("exit %+v", exit)
	}
}

func TestACacheIsPrivateAndRemovedWithItsChild(t *testing.T) {
	w := newWorld(t)
	cached := func(name string, uid int) func(*supervisor.Start) {
		return func(s *supervisor.Start) { s.CacheName, s.UID = name, uid }
	}
	k := w.start(cached("one", ada), "cache", w.caches+"/one")
	if mode := nextReport[string](t, k); mode != "drwx------" {
		t.Errorf("its mode is %s", mode)
	}
	info, err := os.Stat(w.caches)
	if err != nil || info.Mode() != os.ModeDir|os.ModeSticky|0o733 {
		t.Errorf("the directory: %v, %v", info.Mode(), err)
	}
	var st unix.Stat_t
	if err := unix.Stat(w.caches+"/one", &st); err != nil || st.Uid != ada || st.Gid != users {
		t.Errorf("it belongs to %d:%d, %v", st.Uid, st.Gid, err)
	}
	if _, err := w.tryStart(cached("one", ada), "exit", "0", ""); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("two share one cache: %v", err)
	}
	if err := w.Stop(t.Context(), k.ID, 0); err != nil {
		t.Fatal(err)
	}
	w.waitFor(k)
	await.Until(t, "the cache is removed", func() bool { return len(names(t, w.caches)) == 0 })

	// What another user has put there is not touched, what the same has left is.
	for name, uid := range map[string]int{"squat": ada + 1, "mine": ada} {
		path := filepath.Join(w.caches, name)
		if err := errors.Join(os.MkdirAll(path+"/old", 0o755), os.Chown(path+"/old", uid, users), os.Chown(path, uid, users)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := w.tryStart(cached("squat", ada), "exit", "0", ""); err == nil || !strings.Contains(err.Error(), "choose another name") {
		t.Errorf("a cache of another user was taken: %v", err)
	}
	k = w.start(cached("mine", ada), "cache", w.caches+"/mine")
	nextReport[string](t, k)
	if got := names(t, w.caches+"/mine"); len(got) != 2 {
		t.Errorf("the cache has %v", got)
	}
	// A supervisor that was killed leaves caches; the next one removes them and leaves what
	// is root's.
	if err := os.Mkdir(w.caches+"/lost+found", 0o700); err != nil {
		t.Fatal(err)
	}
	w.stop()
	path := w.caches + "/left"
	if err := errors.Join(os.MkdirAll(path+"/x/y", 0o700), os.Chown(path+"/x/y", ada, users), os.Chmod(path+"/x/y", 0),
		os.Chown(path+"/x", ada, users), os.Chown(path, ada, 0)); err != nil {
		t.Fatal(err)
	}
	w.serve(time.Minute)
	await.Until(t, "leftovers are removed", func() bool {
		got := names(t, w.caches)
		return len(got) == 1 && got[0] == "lost+found"
	})
}

func TestAKeptCacheGoesOnlyToASuccessorAndIsRemovedWithTheLastChild(t *testing.T) {
	w := newWorld(t)
	kept := func(s *supervisor.Start) { s.CacheName, s.KeepCache = "kept", true }
	refused := func(what string, change func(*supervisor.Start)) {
		t.Helper()
		if _, err := w.tryStart(func(s *supervisor.Start) { kept(s); change(s) }, "exit", "0", ""); err == nil || !strings.Contains(err.Error(), "in use") {
			t.Errorf("%s: %v", what, err)
		}
	}
	first := w.start(kept, "cache", w.caches+"/kept")
	nextReport[string](t, first)
	temp := w.caches + "/kept/" + diskspace.TempDir // it is not kept
	if err := errors.Join(os.Mkdir(temp, 0o700), os.WriteFile(temp+"/blocks", nil, 0o600), os.Chown(temp, first.UID, 0)); err != nil {
		t.Fatal(err)
	}
	refused("while its child runs", func(*supervisor.Start) {})
	if err := w.Stop(t.Context(), first.ID, 0); err != nil {
		t.Fatal(err)
	}
	w.waitFor(first)
	refused("another use", func(s *supervisor.Start) { s.Use = "other/target" })
	refused("another user", func(s *supervisor.Start) { s.UID++ })
	second := w.start(kept, "exit", "1", "")
	w.waitFor(second)
	for _, k := range []*testChild{second, first} {
		if got := names(t, w.caches+"/kept"); len(got) != 2 || k.KeptCache != "kept" {
			t.Errorf("the cache %q has %v", k.KeptCache, got)
		}
		if err := errors.Join(w.Forget(t.Context(), k.ID), w.Forget(t.Context(), k.ID)); err != nil {
			t.Fatal(err)
		}
	}
	if got := names(t, w.caches); len(got) != 0 {
		t.Errorf("caches are left: %v", got)
	}
}

func TestAWarningIsSanitizedAndKnownAsSoonAsItIsWritten(t *testing.T) {
	w := newWorld(t)
	for output, want := range map[string]string{
		"":                                      "",
		"warning: one\nwarning: two\n":          "two",
		"warning: \x1b[31mred\r\xff\n":          ".[31mred..",
		"warning: " + strings.Repeat("x", 5000): strings.Repeat("x", supervisor.MaxWarning),
	} {
		k := w.start(nil, "warn", output)
		nextReport[int](t, k)
		if c, err := w.Child(t.Context(), k.ID); err != nil || c.Warning != want {
			t.Errorf("%.40q: the warning is %q, %v", output, c.Warning, err)
		}
	}
}

func TestShutdownStopsAllChildren(t *testing.T) {
	w := newWorld(t)
	w.stop()
	// The grace period for a child that exits on SIGTERM.
	w.serve(5 * time.Second)
	polite := w.start(func(s *supervisor.Start) { s.CacheName = "c" }, "wait")
	nextReport[int](t, polite)
	stubborn := w.start(nil, "stubborn")
	nextReport[int](t, stubborn)
	w.stop()
	if !polled(t, polite.pidfd) || !polled(t, stubborn.pidfd) {
		t.Error("a child runs")
	}
	if found := processesOf(ada); len(found) != 0 {
		t.Errorf("processes are left: %v", found)
	}
	if got := names(t, w.caches); len(got) != 0 {
		t.Errorf("caches are left: %v", got)
	}
	for _, want := range []string{`"exit status 7"`, "killing a child after the grace period", `"signal 9 (killed)"`, ": stopped in order\n"} {
		if !strings.Contains(w.log.String(), want) {
			t.Errorf("the log does not contain %s", want)
		}
	}
	if got := strings.Count(w.log.String(), "killing a child"); got != 1 {
		t.Errorf("the log reports %d killed children", got)
	}
}

func TestKillingTheSupervisorKillsItsChildren(t *testing.T) {
	k := supervisortest.Start(t)
	w := &world{t: t, Client: k.Client()}
	var children []*testChild
	for _, change := range []func(*supervisor.Start){nil, func(s *supervisor.Start) { s.CacheName = "c" }} {
		child := w.start(change, "stubborn")
		pid := nextReport[int](t, child)
		t.Cleanup(func() {
			if !polled(t, child.pidfd) {
				_ = unix.Kill(pid, unix.SIGKILL)
			}
		})
		children = append(children, child)
	}
	for _, child := range children {
		if polled(t, child.pidfd) {
			t.Fatalf("%v has ended already", child.Child)
		}
	}
	k.Kill()
	for _, child := range children {
		waitReadable(t, child.pidfd)
	}
}

func TestDuringShutdownTheSupervisorRespondsButStartsNothing(t *testing.T) {
	w := newWorld(t)
	k := w.start(nil, "stubborn")
	nextReport[int](t, k)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		w.stop()
	}()
	await.Until(t, "it ends", func() bool { return strings.Contains(w.log.String(), "shutting down") })
	if _, err := w.tryStart(nil, "exit", "0", ""); !errors.Is(err, supervisor.ErrUnavailable) || !strings.Contains(err.Error(), "shutting down") {
		t.Errorf("a start: %v", err)
	}
	if _, all, err := w.List(t.Context()); err != nil || len(all) != 1 {
		t.Errorf("the list: %v, %v", all, err)
	}
	if err := w.Stop(t.Context(), k.ID, 0); err != nil {
		t.Error(err)
	}
	select {
	case <-stopped:
	case <-time.After(testTimeout):
		t.Error("it does not end with its last child")
	}
}

func TestRunningAndExitedChildrenAreLimited(t *testing.T) {
	w := newWorld(t)
	w.stop()
	w.most = 3
	w.serve(time.Minute)
	var ended []*testChild
	for range 5 {
		k := w.start(nil, "exit", "0", "")
		w.waitFor(k)
		ended = append(ended, k)
	}
	for i, k := range ended {
		want := error(nil)
		if i < 2 {
			want = supervisor.ErrUnknownChild
		}
		if _, err := w.Child(t.Context(), k.ID); !errors.Is(err, want) {
			t.Errorf("child %d of 5: %v, want %v", i, err, want)
		}
	}
	var running []*testChild
	for range 3 {
		k := w.start(nil, "stubborn")
		nextReport[int](t, k)
		running = append(running, k)
	}
	if _, err := w.tryStart(nil, "exit", "0", ""); err == nil || !strings.Contains(err.Error(), "limit of 3 running children") {
		t.Errorf("a fourth: %v", err)
	}
	if err := w.Stop(t.Context(), running[0].ID, 0); err != nil {
		t.Fatal(err)
	}
	w.waitFor(running[0])
	w.waitFor(w.start(nil, "exit", "0", ""))
	if _, all, err := w.List(t.Context()); err != nil || len(all) != 5 {
		t.Errorf("%v, %v", all, err)
	}
	for _, k := range running[1:] {
		if err := w.Stop(t.Context(), k.ID, 0); err != nil {
			t.Fatal(err)
		}
	}
}

func TestThePanicsOfAllChildrenAreCounted(t *testing.T) {
	w := newWorld(t)
	for _, output := range []string{
		"fuse: panic: one\nfuse: \tmain.f panic.go:1\nfuse: panic: two\n", "panic: a crash", "fatal error: concurrent map writes\n", "store failed: panic: none\n",
	} {
		w.waitFor(w.start(nil, "exit", "0", output))
	}
	if info, _, err := w.List(t.Context()); err != nil || info.Panics != 4 {
		t.Errorf("%d panics, want 4: %v", info.Panics, err)
	}
}
