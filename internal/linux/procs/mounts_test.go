package procs

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

func TestMountsReturnsTheTableOfTheProcess(t *testing.T) {
	dir := t.TempDir()
	c := namespaced(t, "tmpfs", dir)
	ms, err := New("/proc").Mounts(c.Process)
	check(t, err)
	i := slices.IndexFunc(ms, func(m mnt.Mount) bool { return m.Point == dir })
	if i < 0 || ms[i].FSType != "tmpfs" || ms[i].Source != "test" || ms[i].Root != "/" {
		t.Errorf("got %v", ms)
	}
	ours, err := os.ReadFile("/proc/self/mountinfo")
	check(t, err)
	if strings.Contains(string(ours), dir) {
		t.Error("the mount is in our own table too: it proves nothing")
	}
}

func TestMountsOfAnExitedProcessReturnsErrExited(t *testing.T) {
	c := start(t, nil)
	f := New("/proc")
	_, err := f.Mounts(c.Process)
	check(t, err)
	other := c.Process
	other.Start++ // the same pid, but a process that started at another time
	if _, err := f.Mounts(other); !errors.Is(err, ErrExited) {
		t.Errorf("a reused pid: %v", err)
	}
	check(t, c.cmd.Process.Kill())
	if err := f.WaitProcessExit(t.Context(), c.Process); err != nil { // a zombie: it was not waited for
		t.Fatal(err)
	}
	if _, err := f.Mounts(c.Process); !errors.Is(err, ErrExited) {
		t.Errorf("a zombie: %v", err)
	}
	c.end()
	if _, err := f.Mounts(c.Process); !errors.Is(err, ErrExited) {
		t.Errorf("a process that was waited for: %v", err)
	}
}

func TestATableIsReadUpToALimitAndNotBeyond(t *testing.T) {
	const line = "36 35 98:0 / /point rw - ext4 /dev/sda1 rw\n"
	long := strings.Replace(line, "point", strings.Repeat("p", 4000), 1)
	tr := newTree(t)
	tr.add(1, systemd(uidA, id1), 'S', 7)
	for _, c := range []struct {
		line  string
		limit int
	}{{line, maxMounts}, {long, maxTableBytes / len(long)}} {
		for lines, want := range map[int]error{c.limit: nil, c.limit + 1: ErrTooLarge} {
			tr.write(1, "mountinfo", strings.Repeat(c.line, lines))
			ms, err := tr.finder().Mounts(Process{PID: 1, Start: 7})
			if !errors.Is(err, want) || want == nil && len(ms) != lines {
				t.Errorf("%d lines of %d bytes: got %d mounts, %v", lines, len(c.line), len(ms), err)
			}
		}
	}
}
