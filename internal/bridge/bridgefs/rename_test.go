package bridgefs_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// The owner renames a folder while a program in the sandbox works in it.
func TestARenamedWorkingDirectoryStillShowsItsFiles(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	if err := os.Mkdir(filepath.Join(c.laptop, "one"), 0o755); err != nil {
		t.Fatal(err)
	}
	c.writeOnLaptop(t, "one/f", "content\n")
	cmd := exec.Command("sh", "-ec", `cd "$1/one"; ls; mv "$2/one" "$2/two"; until [ -e "$1/two" ]; do sleep 0.01; done; cat f; tar cf - . | tar tf -; ls "$1"`, "sh", c.mount, c.laptop)
	out, err := cmd.CombinedOutput()
	if want := "f\ncontent\n./\n./f\ntwo\n"; err != nil || string(out) != want {
		t.Errorf("%q, %v; want %q", out, err, want)
	}
}

// A list that is too long for one message is refused, never cut short: with an error after which ls ends.
func TestADirectoryWithTooManyNamesIsRefused(t *testing.T) {
	c := start(t, 0, manyCachedFiles)
	long := strings.Repeat("n", 240)
	dir := c.fill(t, wire.MaxMessageSize/len(long), long)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // it would go on for ever
	defer cancel()
	if out, err := exec.CommandContext(ctx, "ls", "-U", dir).Output(); err == nil || len(out) > 0 || ctx.Err() != nil {
		t.Errorf("ls prints %d bytes: %v, %v", len(out), err, ctx.Err())
	}
	const names = 20
	before := c.folder.Activity().Requests
	for i := range names {
		_, err := os.Lstat(filepath.Join(dir, long+strconv.Itoa(i)))
		must(t, err)
	}
	if requests := c.folder.Activity().Requests - before; requests >= 2*names { // a list for each
		t.Errorf("finding %d names takes %d requests", names, requests)
	}
}

func TestAFileMovedOutOfTheFolderCanNoLongerBeRead(t *testing.T) {
	c := start(t, 2*time.Millisecond)
	c.writeOnLaptop(t, "f", "shared")
	f, err := os.OpenFile(filepath.Join(c.mount, "f"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	private := filepath.Join(t.TempDir(), "private")
	if err := os.Rename(filepath.Join(c.laptop, "f"), private); err != nil {
		t.Fatal(err)
	}
	write(t, private, "my password")
	c.awaitNotifications(t)
	b := make([]byte, 100)
	if n, _ := f.ReadAt(b, 0); string(b[:n]) == "my password" {
		t.Error("the sandbox reads what was never shared")
	}
	_, err = f.WriteAt([]byte("changed"), 0)
	if text, _ := os.ReadFile(private); f.Sync() == nil && err == nil || string(text) != "my password" {
		t.Errorf("the private file is %q now", text)
	}
}

// A program opens files beneath a folder that another one renames to and fro.
func TestARenamedDirectoryKeepsAllEntries(t *testing.T) {
	c := start(t, 20*time.Millisecond)
	must(t, os.MkdirAll(filepath.Join(c.laptop, "0/sub"), 0o755))
	c.writeOnLaptop(t, "0/sub/f", "the owner's")
	dir, err := unix.Open(filepath.Join(c.mount, "0/sub"), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(dir)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for range 10 {
			_ = os.Rename(filepath.Join(c.mount, "0"), filepath.Join(c.mount, "1"))
			_ = os.Rename(filepath.Join(c.mount, "1"), filepath.Join(c.mount, "0"))
		}
	}()
	for isMoving := true; isMoving; {
		if fd, err := unix.Openat(dir, "f", unix.O_RDWR, 0); err == nil {
			_ = unix.Close(fd)
		}
		select {
		case <-ended:
			isMoving = false
		default:
		}
	}
	c.awaitNotifications(t)
	if _, err = os.Stat(filepath.Join(c.mount, "0/sub/f")); err != nil {
		t.Error(err)
	}
}

// Each disk has its own numbers for files, and so has each subvolume of btrfs. Programs take two files with
// one number for the same file: cp -a and find leave one of them out.
func TestFilesOnTwoDisksAreNotTheSame(t *testing.T) {
	laptop := t.TempDir()
	other := filepath.Join(laptop, "other")
	for _, disk := range []string{laptop, other} {
		must(t, os.MkdirAll(disk, 0o755))
		must(t, unix.Mount("tmpfs", disk, "tmpfs", 0, ""))
		t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	}
	c := startIn(t, laptop, 0)
	if got := sh(t, c.mount, "find ."); got != ".\n./other\n" {
		t.Errorf("find prints %q", got)
	}
}

// The last name that the sandbox has seen goes, as at the end of a save that links and removes.
func TestAFileCanBeOpenedByItsRemainingHardLink(t *testing.T) {
	laptop := t.TempDir()
	write(t, filepath.Join(laptop, "kept"), "content")
	must(t, os.Link(filepath.Join(laptop, "kept"), filepath.Join(laptop, "gone")))
	c := startIn(t, laptop, 5*time.Millisecond)
	for _, name := range []string{"kept", "gone"} {
		_, err := os.Stat(filepath.Join(c.mount, name))
		must(t, err)
	}
	must(t, os.Remove(filepath.Join(laptop, "gone")))
	if got, err := os.ReadFile(filepath.Join(c.mount, "kept")); err != nil || string(got) != "content" {
		t.Errorf("it is %q, %v", got, err)
	}
}

// BusyBox does not look at what readdir returns: its mv copies nothing then, and removes all.
func TestADirectoryThatCannotBeReadCannotBeOpened(t *testing.T) {
	c := start(t, 0, stallTimeout(0))
	must(t, os.Mkdir(filepath.Join(c.laptop, "dir"), 0o755))
	c.writeOnLaptop(t, "dir/file", "content")
	dir := filepath.Join(c.mount, "dir")
	_, err := os.Lstat(dir)
	must(t, err)
	c.near.Cut()
	for begun := time.Now(); time.Since(begun) < time.Second; {
		opened, err := os.Open(dir)
		if err != nil {
			return
		}
		entries, err := opened.ReadDir(-1)
		if closed := opened.Close(); len(entries) != 1 || closed != nil {
			t.Fatalf("it was opened, and has %d names: %v, %v", len(entries), err, closed)
		}
	}
}

func TestAnOpenDirectoryCanBeReadAfterADisconnect(t *testing.T) {
	c := start(t, 0, stallTimeout(time.Second))
	dir := filepath.Join(c.mount, "dir")
	must(t, os.Mkdir(dir, 0o755))
	write(t, filepath.Join(dir, "file"), "content")
	opened, err := os.Open(dir)
	must(t, err)
	defer opened.Close()
	c.far.Cut()
	if err := os.Mkdir(filepath.Join(c.mount, "other"), 0o755); !errors.Is(err, unix.ENOTCONN) {
		t.Fatalf("mkdir: %v, want ENOTCONN", err)
	}
	if names, err := opened.Readdirnames(-1); err != nil || !slices.Equal(names, []string{"file"}) {
		t.Errorf("readdir: %q, %v", names, err)
	}
}

func TestReaddirIncludesEntriesCreatedAfterOpendir(t *testing.T) {
	c := start(t, 0)
	dir, err := os.Open(c.mount)
	must(t, err)
	defer dir.Close()
	write(t, filepath.Join(c.mount, "new"), "content")
	if names, err := dir.Readdirnames(-1); len(names) != 1 {
		t.Errorf("it has %q, %v", names, err)
	}
}
