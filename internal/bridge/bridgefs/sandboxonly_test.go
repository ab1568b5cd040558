package bridgefs_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/posixtest"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgefs"
	"github.com/datalayer/node-mounts/internal/bridge/sandboxonly"
	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/fscheck"
	"github.com/datalayer/node-mounts/test/soak"
)

// startSandboxOnly shares a folder that a script has prepared, and returns the parent of the backing
// directory too.
func startSandboxOnly(t *testing.T, size uint64, script string) (c *chain, storage string) {
	t.Helper()
	laptop, storage := t.TempDir(), t.TempDir()
	sh(t, laptop, script)
	return startIn(t, laptop, 0, func(c *chain, o *bridgefs.Options) {
		must(t, c.folder.SandboxOnly([]string{"node_modules", ".venv/", "web/dist"}))
		o.SandboxOnly, o.MaxCachedFiles = sandboxonly.Storage{Dir: storage, Size: size}, 0
	}), storage
}

func wantOutput(t *testing.T, dir, script, want string) {
	t.Helper()
	if got := strings.Join(strings.Fields(sh(t, dir, "export LC_ALL=C; "+script)), " "); got != want {
		t.Errorf("%s\ngot  %s\nwant %s", script, got, want)
	}
}

func wantErrno(t *testing.T, operation string, err error, want syscall.Errno) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", operation, err, want)
	}
}

func TestEachSideHasItsOwnSandboxOnlyDirectories(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "mkdir -p node_modules web/dist web/node_modules dist; echo laptop >node_modules/a; ln -s dist .venv")
	const tree = "find . -mindepth 1 | sort"
	wantOutput(t, c.mount, tree, "./dist ./web")
	sh(t, c.mount, `mkdir node_modules web/dist web/node_modules; echo sandbox >node_modules/a; touch dist/b web/dist/c
		ln node_modules/a web/node_modules/d; ln -s node_modules .venv`)
	wantOutput(t, c.mount, tree, "./.venv ./dist ./dist/b ./node_modules ./node_modules/a ./web ./web/dist ./web/dist/c ./web/node_modules ./web/node_modules/d")
	wantOutput(t, c.mount, "find . -printf '%i\n' | sort | uniq -d | wc -l; stat -c %h .venv/a", "1 2")
	wantOutput(t, c.mount, "cat node_modules/a; rm -rf node_modules .venv web/*; "+tree, "sandbox ./dist ./dist/b ./web")
	wantOutput(t, c.laptop, "cat node_modules/a; "+tree, "laptop ./.venv ./dist ./dist/b ./node_modules ./node_modules/a ./web ./web/dist ./web/node_modules")
}

func TestSandboxOnlyDirectoriesFollowTheirParent(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "mkdir web other; touch file")
	at := func(name string) string { return filepath.Join(c.mount, name) }
	sh(t, c.mount, "mkdir web/node_modules web/dist; echo one >web/node_modules/a; echo two >web/dist/b")
	wantErrno(t, "removing the parent", unix.Rmdir(at("web")), unix.ENOTEMPTY)
	wantErrno(t, "replacing the parent", unix.Rename(at("other"), at("web")), unix.ENOTEMPTY)
	wantErrno(t, "renaming out", unix.Rename(at("web/node_modules"), at("old")), unix.EXDEV)
	wantErrno(t, "renaming in", unix.Rename(at("other"), at("node_modules")), unix.EXDEV)
	wantErrno(t, "linking out", unix.Link(at("web/dist/b"), at("b")), unix.EXDEV)
	wantErrno(t, "linking in", unix.Link(at("file"), at("web/dist/file")), unix.EXDEV)

	wantOutput(t, c.mount, "mv web site; mv site/node_modules other/.venv; cat other/.venv/a site/dist/b", "one two")
	sh(t, c.laptop, "mkdir site/dist; touch site/last; mv site www")
	await.NoError(t, "the file appears", func() error { _, err := os.Stat(at("www/last")); return err })
	wantOutput(t, c.mount, "ls www; cat www/dist/b; mv www/dist/b .; rm -r other", "dist last two")
	wantOutput(t, c.laptop, "ls; cat b", "b file www two")
}

func TestLargeListingsIncludeEverySandboxOnlyEntryOnce(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "seq 1500 | xargs touch")
	wantOutput(t, c.mount, `mkdir node_modules .venv; ls -f | sort -u | wc -l; ls -f | wc -l
		cd node_modules; seq 1500 | xargs touch; ls -f | wc -l; find . -type f -delete; ls -f`, "1504 1504 1502 . ..")
}

func TestCreatingAVenvSendsNoRequest(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "mkdir .venv")
	sh(t, c.mount, "ls")
	before := c.folder.Activity().Requests
	wantOutput(t, c.mount, `python3 -m venv --without-pip .venv
		cp /bin/echo .venv/bin; .venv/bin/echo executed; flock .venv/lock sh -c '! flock -n .venv/lock true'
		ls .venv/pyvenv.cfg; rm -r .venv`, "executed .venv/pyvenv.cfg")
	if after := c.folder.Activity().Requests; after != before || before == 0 {
		t.Errorf("the laptop served %d requests before, and %d after", before, after)
	}
}

func TestSandboxOnlyDirectoriesShareOneLimit(t *testing.T) {
	const size, inodes = 1 << 20, 256
	c, storage := startSandboxOnly(t, size, "")
	at := func(name string) string { return filepath.Join(c.mount, "node_modules", name) }
	free := func(blocks, files uint64) {
		t.Helper()
		await.NoError(t, "the deleted file is released", func() error { // the kernel reports a deleted inode asynchronously
			var s unix.Statfs_t
			if err := unix.Statfs(at(""), &s); err != nil || s.Blocks*uint64(s.Bsize) != size || s.Bavail != blocks || s.Ffree != files {
				return fmt.Errorf("statfs: %+v, %w; want %d free blocks and %d free inodes", s, err, blocks, files)
			}
			return nil
		})
	}
	sh(t, c.mount, "mkdir node_modules .venv; head -c 512K /dev/zero >.venv/half; ln .venv/half .venv/link")
	file, err := os.Create(at("file"))
	must(t, err)
	defer file.Close()
	free(128, inodes-5)
	_, err = file.WriteAt([]byte{1}, size/2)
	wantErrno(t, "writing after a hole", err, unix.ENOSPC)
	wantErrno(t, "truncate", file.Truncate(1<<62), unix.ENOSPC)
	wantErrno(t, "fallocate", unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, size), unix.ENOSPC)
	must(t, unix.Fallocate(int(file.Fd()), 0, 0, size/2))
	wantErrno(t, "symlink", os.Symlink("target", at("symlink")), unix.ENOSPC)
	must(t, os.Remove(at("file")))
	sh(t, c.mount, "rm .venv/half")
	free(0, inodes-4)
	must(t, file.Close())
	sh(t, c.mount, ": >.venv/link")
	free(256, inodes-3)

	sh(t, c.mount, fmt.Sprintf("cd .venv; seq %d | xargs mkdir", inodes-3))
	wantErrno(t, "mkdir", os.Mkdir(at("dir"), 0o755), unix.ENOSPC)
	wantErrno(t, "link", os.Link(at("../.venv/link"), at("link")), unix.ENOSPC)
	sh(t, c.mount, "rm -r .venv")
	free(256, inodes-1)
	wantOutput(t, storage, "find . -type f", "")
}

func TestTheBackingDirectoryHoldsOnlyPrivateRegularFiles(t *testing.T) {
	c, storage := startSandboxOnly(t, 1<<30, "")
	wantOutput(t, c.mount, `mkdir -p node_modules/a/b; cd node_modules; ln -s / root; ln -s ../.. up; mkfifo fifo
		echo x >a/file; chown 7:7 a/file; chmod 6777 a/file; stat -c %a a/file; chmod 0 a`, "777")
	at := filepath.Join(c.mount, "node_modules")
	wantErrno(t, "mknod", unix.Mknod(at+"/null", unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))), unix.EPERM)
	wantErrno(t, "a long name", unix.Mkdir(at+"/"+strings.Repeat("n", 256), 0o755), unix.ENAMETOOLONG)
	wantOutput(t, storage, "find . -mindepth 1 -printf '%y%m '", "d700 f600 f600 f600")
	c.end()
	wantOutput(t, storage, "ls -A", "")
}

func TestSandboxOnlyDirectoriesPassThePOSIXTests(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "")
	for name, test := range posixtest.All {
		if slices.Contains(leftOut, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(c.mount, "node_modules", name)
			must(t, os.MkdirAll(dir, 0o755))
			test(t, dir)
		})
	}
}

//soak:also filesystems
func TestSandboxOnlyDirectoriesPassTheChecker(t *testing.T) {
	c, _ := startSandboxOnly(t, 1<<30, "")
	dir := filepath.Join(c.mount, "node_modules")
	must(t, os.Mkdir(dir, 0o755))
	fscheck.Check(t, fscheck.Options{Dir: dir, Seed: soak.Seed(t), Duration: soak.Size(2*time.Second, 2*time.Minute)})
}

// The mount itself is writable here, so the kernel does not refuse.
func TestAReadOnlyShareHasNoSandboxOnlyDirectories(t *testing.T) {
	c := startIn(t, t.TempDir(), 0, func(c *chain, o *bridgefs.Options) {
		must(t, c.folder.Close())
		var err error
		c.folder, err = share.New(c.laptop, true)
		must(t, errors.Join(err, c.folder.SandboxOnly([]string{".venv"})))
		o.SandboxOnly = sandboxonly.Storage{Dir: t.TempDir(), Size: 1 << 20}
	})
	wantErrno(t, "mkdir", os.Mkdir(filepath.Join(c.mount, ".venv"), 0o755), unix.EROFS)
}

func TestSandboxOnlyFilesLeaveAMarginAboveKubeletsThreshold(t *testing.T) {
	storage := t.TempDir()
	must(t, unix.Mount("tmpfs", storage, "tmpfs", 0, "size=10m,nr_inodes=200"))
	t.Cleanup(func() { _ = unix.Unmount(storage, unix.MNT_DETACH) })
	c := startIn(t, t.TempDir(), 0, func(c *chain, o *bridgefs.Options) {
		must(t, c.folder.SandboxOnly([]string{"node_modules"}))
		o.SandboxOnly = sandboxonly.Storage{Dir: storage, Size: 1 << 30, Threshold: 15}
	})
	sh(t, c.mount, "mkdir node_modules")
	fill := func(size int) (disk unix.Statfs_t) {
		var err error
		for i := 0; err == nil; i++ {
			err = os.WriteFile(filepath.Join(c.mount, "node_modules", fmt.Sprint(i)), make([]byte, size), 0o644)
		}
		wantErrno(t, "filling the disk", err, unix.ENOSPC)
		must(t, unix.Statfs(storage, &disk))
		return disk
	}
	if disk := fill(1 << 20); disk.Bavail < disk.Blocks/4 || disk.Bavail > disk.Blocks/2 {
		t.Errorf("%d of %d blocks are free", disk.Bavail, disk.Blocks)
	}
	if disk := fill(1); disk.Ffree < disk.Files/10 || disk.Ffree > disk.Files/5 {
		t.Errorf("%d of %d inodes are free", disk.Ffree, disk.Files)
	}
}
