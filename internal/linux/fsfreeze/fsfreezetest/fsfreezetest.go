// Package fsfreezetest provides filesystems that tests can freeze. It needs root, util-linux and
// e2fsprogs.
package fsfreezetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

// Enter re-executes the test binary in new mount and PID namespaces, and returns there. The test is
// then PID 1, so watchdogs stay in its cgroups. Call it first in TestMain; it also runs the watchdog.
func Enter() {
	if code, ours := fsfreeze.Main(os.Args); ours {
		os.Exit(code)
	}
	const entered = "FSFREEZETEST_ENTERED"
	if os.Getenv(entered) != "" {
		return
	}
	unshare, err := exec.LookPath("unshare")
	if err == nil {
		args := append([]string{unshare, "--pid", "--mount-proc", "--kill-child"}, os.Args...)
		err = syscall.Exec(unshare, args, append(os.Environ(), entered+"=1"))
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

// Mount mounts a new ext4 filesystem until the test ends. size is an argument of mkfs.ext4, such as "64M".
func Mount(t testing.TB, size string, mkfsOptions ...string) *beneath.Dir {
	t.Helper()
	image, point := filepath.Join(t.TempDir(), "image"), t.TempDir()
	run(t, "mkfs.ext4", append(mkfsOptions, "-q", "-E", "lazy_journal_init=1", image, size)...)
	run(t, "mount", "-o", "loop,nodev,noinit_itable", image, point)
	dir, err := beneath.OpenRoot(point)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// A frozen filesystem would keep its loop device even after it is unmounted.
		if err := fsfreeze.Thaw(dir); err != nil {
			t.Error(err)
		}
		dir.Close()
		run(t, "umount", "--lazy", point)
	})
	return dir
}

func run(t testing.TB, program string, args ...string) {
	t.Helper()
	if output, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", program, err, output)
	}
}
