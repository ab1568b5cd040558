package procs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// twice is the script of a namespace in which one directory with a file f is
// mounted on dir/ours and on dir/theirs.
func twice(dir string, more ...string) []string {
	in := func(name string) string { return filepath.Join(dir, name) }
	return append([]string{
		"tmpfs", dir, "mkdir", in("src/sub"), "mkdir", in("ours"), "mkdir", in("theirs"),
		"write", in("src/f"), "copy", in("src/program"),
		"bind", in("src"), in("ours"), "bind", in("src"), in("theirs"),
	}, more...)
}

// usesOf describes the process's uses of dir's filesystem. Every mount in its table counts as attached.
func usesOf(t *testing.T, c *running, dir string) []string {
	t.Helper()
	f := New("/proc")
	ms, err := f.Mounts(c.Process)
	check(t, err)
	attached := map[int]bool{}
	for _, m := range ms {
		attached[m.ID] = true
	}
	uses, err := f.FindUses(t.Context(), []Process{c.Process}, map[mnt.Dev]bool{c.mount(t, dir).Dev: true}, attached)
	check(t, err)
	var out []string
	for _, u := range uses {
		if u.PID != c.PID {
			t.Errorf("used by %d, which was not asked for", u.PID)
		}
		out = append(out, u.Description)
	}
	return out
}

func TestUsesOfADetachedMountAreFound(t *testing.T) {
	for name, c := range map[string]struct {
		does []string
		what string
	}{
		"an open file":                {[]string{"open", "/f"}, "open file"},
		"a working directory":         {[]string{"cd", "/sub"}, "working directory"},
		"a mapped file, closed since": {[]string{"map", "/f"}, "mapped file"},
		"a program":                   {[]string{"exec", "/program"}, "running program"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			does := slices.Clone(c.does)
			does[1] = dir + "/ours" + does[1]
			p := namespaced(t, twice(dir, does...)...)
			start(t, nil, "enter", strconv.Itoa(p.PID), "detach", dir+"/theirs").end()
			if got := usesOf(t, p, dir); got != nil {
				t.Errorf("while it is attached, and another is detached: %v", got)
			}
			start(t, nil, "enter", strconv.Itoa(p.PID), "detach", dir+"/ours").end()
			if got := usesOf(t, p, dir); !slices.Equal(got, []string{c.what}) {
				t.Errorf("when it has gone: %v, want %s", got, c.what)
			}
		})
	}
}

func TestAProcessWhoseMainThreadHasExitedIsInspected(t *testing.T) {
	dir := t.TempDir()
	p := namespaced(t, twice(dir, "open", dir+"/ours/f", "exit-first-thread")...)
	uses, err := New("/proc").FindUses(t.Context(), []Process{p.Process}, map[mnt.Dev]bool{p.mount(t, dir).Dev: true}, nil)
	check(t, err)
	if len(uses) != 1 || uses[0].Description != "open file" {
		t.Errorf("got %v", uses)
	}
}

func TestAFilePassedFromAnotherNamespaceIsFound(t *testing.T) {
	dir := t.TempDir()
	owner := namespaced(t, twice(dir)...)
	// What a socket would pass, /proc opens.
	p := start(t, nil, "open", fmt.Sprintf("/proc/%d/root%s/ours/f", owner.PID, dir))
	uses, err := New("/proc").FindUses(t.Context(), []Process{p.Process}, map[mnt.Dev]bool{owner.mount(t, dir).Dev: true}, nil)
	check(t, err)
	if len(uses) != 1 || uses[0].Description != "open file" {
		t.Errorf("got %v", uses)
	}
}

func TestADescriptorThatWaitsInASocketMakesTheSearchIncomplete(t *testing.T) {
	dir := t.TempDir()
	p := namespaced(t, twice(dir, "send", dir+"/ours/f", "detach", dir+"/ours")...)
	_, err := New("/proc").FindUses(t.Context(), []Process{p.Process}, map[mnt.Dev]bool{p.mount(t, dir).Dev: true}, nil)
	if !errors.Is(err, ErrIncomplete) || !strings.Contains(err.Error(), "socket") {
		t.Errorf("got %v", err)
	}
}

func TestAnExitedProcessYieldsNoUseAndNoError(t *testing.T) {
	dir := t.TempDir()
	gone := start(t, nil)
	gone.end()
	p := namespaced(t, twice(dir, "open", dir+"/ours/f")...)
	uses, err := New("/proc").FindUses(t.Context(), []Process{gone.Process, p.Process}, map[mnt.Dev]bool{p.mount(t, dir).Dev: true}, nil)
	check(t, err)
	if len(uses) != 1 {
		t.Errorf("got %v", uses)
	}
}

func TestFindUsesReturnsErrIncompleteWithoutPtraceAccess(t *testing.T) {
	victim := start(t, nil)
	unprivileged := &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	c := start(t, unprivileged, "holding", strconv.Itoa(victim.PID))
	if want := []string{"found 0 incomplete: true"}; !slices.Equal(c.output, want) {
		t.Errorf("the child printed %q, want %q", c.output, want)
	}
}

func TestFindUsesReturnsErrIncompleteWhenCancelled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	c := start(t, nil)
	if _, err := New("/proc").FindUses(ctx, []Process{c.Process}, nil, nil); !errors.Is(err, ErrIncomplete) || !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

// BenchmarkFindUses looks through this process: descriptors and maps.
func BenchmarkFindUses(b *testing.B) {
	f := New("/proc")
	started, err := f.StartTime(os.Getpid())
	if err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		if _, err := f.FindUses(b.Context(), []Process{{PID: os.Getpid(), Start: started}}, nil, nil); err != nil {
			b.Fatal(err)
		}
	}
}

func TestAUseReportsThePIDInsideThePod(t *testing.T) {
	dir := t.TempDir()
	p := start(t, &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}, twice(dir, "cd", dir+"/ours/sub")...)
	uses, err := New("/proc").FindUses(t.Context(), []Process{p.Process}, map[mnt.Dev]bool{p.mount(t, dir).Dev: true}, nil)
	check(t, err)
	if len(uses) != 1 || uses[0].String() != "process 1 still uses it (working directory)" {
		t.Errorf("found %v", uses)
	}

	tr := newTree(t)
	tr.link(p.Process, "0::/\n")
	for _, program := range []string{"runsc-gofer", "runsc-sandbox"} {
		tr.write(p.PID, "cmdline", program+"\x00"+id1+"\x00")
		uses, err = tr.finder().FindUses(t.Context(), []Process{p.Process}, map[mnt.Dev]bool{p.mount(t, dir).Dev: true}, nil)
		check(t, err)
		if len(uses) != 1 || !strings.HasPrefix(uses[0].String(), "gVisor still uses it") {
			t.Errorf("of %s: %v", program, uses)
		}
	}
}
