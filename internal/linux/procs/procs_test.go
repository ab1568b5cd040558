package procs

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func systemd(uid, id string) string {
	uid = strings.ReplaceAll(uid, "-", "_")
	return "0::/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod" + uid + ".slice/cri-containerd-" + id + ".scope\n"
}

func cgroupfs(uid, id string) string { return "0::/kubepods/burstable/pod" + uid + "/" + id + "\n" }

func pids(ps []Process) []int {
	var out []int
	for _, p := range ps {
		out = append(out, p.PID)
	}
	return out
}

func TestAPodsProcessesAreFoundOldestFirst(t *testing.T) {
	tr := newTree(t)
	tr.add(900, systemd(uidA, id1), 'S', 100)
	tr.add(20, systemd(uidA, id2), 'R', 300)
	tr.add(30, cgroupfs(uidA, id2), 'D', 200)
	tr.add(31, cgroupfs(uidA, id2), 'T', 200)
	tr.add(40, systemd(uidB, id1), 'S', 50)
	tr.add(50, "0::/system.slice/kubelet.service\n", 'S', 10)
	ps, err := tr.finder().List(uidA)
	check(t, err)
	want := []Process{
		{PID: 900, Container: id1, MountNS: 4026530900, Start: 100},
		{PID: 30, Container: id2, MountNS: 4026530030, Start: 200},
		{PID: 31, Container: id2, MountNS: 4026530031, Start: 200},
		{PID: 20, Container: id2, MountNS: 4026530020, Start: 300},
	}
	if !slices.Equal(ps, want) {
		t.Errorf("got  %v\nwant %v", ps, want)
	}
}

func TestListOmitsZombiesAndTheRuntimesMonitor(t *testing.T) {
	tr := newTree(t)
	tr.add(1, systemd(uidA, id1), 'Z', 1)
	tr.add(2, systemd(uidA, id1), 'X', 1)
	tr.add(3, "0::/kubepods.slice/kubepods-pod"+sliceA+".slice/crio-conmon-"+id1+".scope\n", 'S', 1)
	f := tr.finder()
	ps, err := f.List(uidA)
	has, hasErr := f.HasProcesses(uidA)
	if len(ps) != 0 || has || err != nil || hasErr != nil {
		t.Errorf("found %v, %v, has %v, %v", ps, err, has, hasErr)
	}
}

func TestAUIDDoesNotMatchAsASubstring(t *testing.T) {
	tr := newTree(t)
	tr.add(1, cgroupfs(static, id1), 'S', 1)
	tr.add(2, systemd(static, id1), 'S', 2)
	tr.add(3, systemd(uidA, id1), 'S', 3)
	f := tr.finder()
	for uid, want := range map[string][]int{
		static: {1, 2}, uidA: {3},
		static[1:]: nil, static[:31]: nil, static + "0": nil, "-" + static: nil,
		uidA[9:]: nil, uidA[:8]: nil, strings.ReplaceAll(uidA, "-", ""): nil,
		"s-" + uidA: nil, "burstable": nil,
	} {
		ps, err := f.List(uid)
		check(t, err)
		if !slices.Equal(pids(ps), want) {
			t.Errorf("%q has processes %v, want %v", uid, pids(ps), want)
		}
	}
}

func TestAMalformedUIDIsRejected(t *testing.T) {
	f := newTree(t).finder()
	for _, uid := range []string{"", "a/b", "a b", "*", "a\x00"} {
		if _, err := f.List(uid); err == nil {
			t.Errorf("List(%q) succeeded", uid)
		}
		if _, err := f.HasProcesses(uid); err == nil {
			t.Errorf("HasProcesses(%q) succeeded", uid)
		}
	}
}

func TestACraftedProcessNameDoesNotMisleadTheStatParser(t *testing.T) {
	tr := newTree(t)
	tr.add(1, systemd(uidA, id1), 'S', 77)
	tr.stat(1, "a) Z 1 1 1 0 -1 0 0 0 0 0 0 0 0 0 0 0 1 0 5 (\n", 'S', 77)
	ps, err := tr.finder().List(uidA)
	check(t, err)
	if len(ps) != 1 || ps[0].Start != 77 {
		t.Errorf("got %v", ps)
	}
}

func TestAScanSurvivesProcessesThatVanishAndLinesOfAnyLength(t *testing.T) {
	tr := newTree(t)
	tr.add(1, systemd(uidA, id1), 'S', 1)
	check(t, os.Mkdir(filepath.Join(tr.dir, "2"), 0o755)) // gone before its files were opened
	tr.write(3, "cgroup", systemd(uidA, id1))             // gone before its stat was
	tr.add(4, strings.Repeat("x", 1<<20)+"\n"+systemd(uidA, id1), 'S', 4)
	tr.add(5, "0::/kubepods/pod"+uidA+"/"+id1+strings.Repeat("/deeper", 1<<14), 'S', 5)
	check(t, os.Mkdir(filepath.Join(tr.dir, "sys"), 0o755))
	check(t, os.WriteFile(filepath.Join(tr.dir, "6x"), nil, 0o644))
	ps, err := tr.finder().List(uidA)
	check(t, err)
	if !slices.Equal(pids(ps), []int{1, 4, 5}) {
		t.Errorf("found %v", pids(ps))
	}
}

func TestAnUnreadableProcessYieldsErrIncompleteAndAPartialResult(t *testing.T) {
	tr := newTree(t)
	tr.add(1, systemd(uidA, id1), 'S', 1)
	check(t, os.MkdirAll(filepath.Join(tr.dir, "2", "cgroup"), 0o755)) // reading it fails: EISDIR
	f := tr.finder()
	ps, err := f.List(uidA)
	if !slices.Equal(pids(ps), []int{1}) || !errors.Is(err, ErrIncomplete) {
		t.Errorf("found %v, %v", pids(ps), err)
	}
	if has, err := f.HasProcesses(uidA); !has || err != nil {
		t.Errorf("one was found, and HasProcesses returned %v, %v", has, err)
	}
	if has, err := f.HasProcesses(uidB); has || !errors.Is(err, ErrIncomplete) {
		t.Errorf("none was found, and HasProcesses returned %v, %v", has, err)
	}
}

// A FIFO simulates a command line that the tenant has mapped from a file whose server does not respond.
func TestAProcessThatBlocksItsReadersHidesNoOtherAndCostsOneThread(t *testing.T) {
	const uid = "11111111-2222-3333-4444-555555555555"
	tr := newTree(t)
	for _, pid := range []int{10, 11} {
		tr.add(pid, cgroupfs(uid, strings.Repeat("a", 64)), 'S', 1)
	}
	cmdline := tr.dir + "/10/cmdline"
	check(t, unix.Mkfifo(cmdline, 0o644))
	writer, err := os.OpenFile(cmdline, os.O_RDWR, 0)
	check(t, err)
	defer writer.Close()
	f := tr.finder()
	f.timeout = time.Second
	for range 3 {
		if ps, err := f.List(uid); !errors.Is(err, ErrIncomplete) || !slices.Equal(pids(ps), []int{11}) {
			t.Errorf("List returned %v, %v", ps, err)
		}
	}
	if alive, err := f.HasProcesses(uid); !alive || f.blocked.Abandoned() != 1 {
		t.Errorf("HasProcesses returned %v, %v, with %d blocked threads", alive, err, f.blocked.Abandoned())
	}
}

func TestAMissingProcFilesystemIsAnErrorAndNotAnEmptyNode(t *testing.T) {
	f := New(filepath.Join(t.TempDir(), "none"))
	if ps, err := f.List(uidA); err == nil {
		t.Errorf("found %v without an error", ps)
	}
	if _, err := f.HasProcesses(uidA); err == nil {
		t.Error("HasProcesses succeeded")
	}
}

func TestCallersDuringAScanShareTheNextOne(t *testing.T) {
	tr := newTree(t)
	g := tr.gate(1)
	f := tr.finder()
	first := f.requestScan()
	pass := g.arrive()
	second, third := f.requestScan(), f.requestScan()
	if second == first || second != third {
		t.Fatal("a caller got a scan that began before it, or one that others did not share")
	}
	// It starts after both callers came, and after the first scan has passed
	// whatever it has passed.
	tr.add(2, systemd(uidA, id1), 'S', 1)
	pass()
	<-first.done
	g.arrive()()
	<-second.done
	if !slices.Equal(second.pods[uidA], []int{2}) {
		t.Errorf("the second scan saw %v", second.pods)
	}
	fourth := f.requestScan()
	g.arrive()()
	<-fourth.done
	if f.last != fourth {
		t.Error("the result of the newest scan is not the one that is kept")
	}
}

func TestHasProcessesSkipsTheScanWhileACachedProcessIsInThePod(t *testing.T) {
	tr := newTree(t)
	tr.add(2, systemd(uidA, id1), 'S', 1)
	tr.add(3, systemd(uidA, id1), 'S', 2)
	f := tr.finder()
	has := func() chan error {
		done := make(chan error, 1)
		go func() {
			ok, err := f.HasProcesses(uidA)
			if err == nil && !ok {
				err = errors.New("no process")
			}
			done <- err
		}()
		return done
	}
	check(t, within20s(t, "the first look", has()))
	g := tr.gate(1) // from here on, a scan does not end by itself
	check(t, within20s(t, "a look at a known process", has()))

	tr.stat(2, "name", 'Z', 1) // a zombie; 3 is still one
	check(t, within20s(t, "a look past a zombie", has()))

	tr.write(3, "cgroup", systemd(uidB, id1)) // the pid is another Pod's now
	done := has()
	g.arrive()() // so it has to scan
	if err := within20s(t, "a look at the whole node", done); err == nil {
		t.Error("it found a process where there is none")
	}
}

func TestListCachedReturnsProcessesOfTheLastScanThatAreStillInThePod(t *testing.T) {
	tr := newTree(t)
	tr.add(10, systemd(uidA, id1), 'S', 100)
	tr.add(11, systemd(uidA, id1), 'S', 50)
	f := tr.finder()
	if ps := f.ListCached(uidA); ps != nil {
		t.Errorf("before the first scan: %v", ps)
	}
	if _, err := f.List(uidB); err != nil {
		t.Fatal(err)
	}
	if got := pids(f.ListCached(uidA)); !slices.Equal(got, []int{11, 10}) {
		t.Errorf("known %v, want them by their start", got)
	}
	tr.add(12, systemd(uidA, id1), 'S', 200)
	tr.stat(11, "name", 'Z', 50)
	if got := pids(f.ListCached(uidA)); !slices.Equal(got, []int{10}) {
		t.Errorf("known %v: it scans, or keeps what has ended", got)
	}
	if ps := f.ListCached("no uid/"); ps != nil {
		t.Errorf("of no uid: %v", ps)
	}
}

func TestAPodWithoutProcessesIsDroppedFromTheCache(t *testing.T) {
	tr := newTree(t)
	tr.add(1, systemd(uidA, id1), 'S', 1)
	tr.add(2, systemd(uidB, id1), 'S', 1)
	f := tr.finder()
	_, err := f.List(uidA)
	check(t, err)
	tr.remove(1)
	_, err = f.List(uidB)
	check(t, err)
	if _, kept := f.last.pods[uidA]; kept || len(f.last.pods) != 1 {
		t.Errorf("kept %v", f.last.pods)
	}
}

func TestARealProcessIsFoundWithItsStartAndNamespace(t *testing.T) {
	tr := newTree(t)
	c := start(t, nil)
	tr.link(c.Process, systemd(uidA, id1))
	ps, err := tr.finder().List(uidA)
	check(t, err)
	want := c.Process
	want.Container = id1
	if !slices.Equal(ps, []Process{want}) {
		t.Errorf("got %v, want %v", ps, want)
	}
}

func TestAProcessWhoseMainThreadHasExitedIsStillListed(t *testing.T) {
	tr := newTree(t)
	c := start(t, nil, "exit-first-thread")
	tr.link(c.Process, systemd(uidA, id1))
	ps, err := tr.finder().List(uidA)
	check(t, err)
	if len(ps) != 1 || ps[0].MountNS == 0 {
		t.Errorf("got %v", ps)
	}
	_, err = New("/proc").Mounts(c.Process)
	check(t, err)
}

// BenchmarkList measures a scan of this machine, and per process on it.
func BenchmarkList(b *testing.B) {
	f := New("/proc")
	n := 0
	for b.Loop() {
		if _, err := f.List(uidA); err != nil {
			b.Fatal(err)
		}
		n++
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		b.Fatal(err)
	}
	all := 0
	for _, e := range entries {
		if c := e.Name()[0]; '0' <= c && c <= '9' {
			all++
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(n*all), "ns/process")
}

// Its first thread has exited. Whether another one runs cannot be seen.
func TestAProcessWhoseThreadsCannotBeListedYieldsErrIncomplete(t *testing.T) {
	tr := newTree(t)
	const uid = "2b2b2b2b-0000-4000-8000-000000000000"
	tr.add(7, "0::/kubepods/pod"+uid+"/"+strings.Repeat("a", 64)+"\n", 'Z', 1)
	tr.write(7, "task", "no folder")
	if _, err := tr.finder().List(uid); !errors.Is(err, ErrIncomplete) {
		t.Errorf("got %v", err)
	}
}
