package bridge

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
)

func TestASandboxOnlyDirectoryIsDiscardedWithTheMount(t *testing.T) {
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	app, storage := filepath.Join(t.TempDir(), "app"), t.TempDir()
	must(t, errors.Join(os.Mkdir(app, 0o755), os.Mkdir("/mnt/app", 0o755)))
	at := relayAt(t)
	run(t, "node-mounts share --writable "+app+" --sandbox-only ../other", at, token).until("inside the folder")
	share := run(t, "node-mounts share --writable "+app+" --exclude node_modules --sandbox-only node_modules", at, token)
	_, command, _ := strings.Cut(share.until("node-mounts-bridge"), "\n\n")
	bridge := run(t, "env "+strings.TrimSpace(command)+" --sandbox-only-size 1048576 --sandbox-only-dir "+storage)
	bridge.until("connected")

	must(t, os.Mkdir("/mnt/app/node_modules", 0o755))
	must(t, os.WriteFile("/mnt/app/node_modules/index.js", []byte("one"), 0o644))
	if err := os.WriteFile("/mnt/app/node_modules/large", make([]byte, 1<<20), 0o644); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("writing beyond the limit: %v, want ENOSPC", err)
	}
	if _, err := os.Lstat(filepath.Join(app, "node_modules")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("node_modules on the laptop: %v, want ENOENT", err)
	}
	if files, _ := filepath.Glob(storage + "/*/*"); len(files) == 0 {
		t.Error("nothing is stored in --sandbox-only-dir")
	}

	must(t, share.cmd.Process.Signal(os.Interrupt))
	bridge.ends()
	if files, _ := filepath.Glob(storage + "/*"); len(files) != 0 {
		t.Errorf("left after the share has ended: %v", files)
	}
}

func TestEachPodHasItsOwnSandboxOnlyDirectoryWithinTheNodesLimit(t *testing.T) {
	const venv = simnode.DefaultMountPath + "/thesis/.venv"
	w := newWorld(t)
	p, c := w.granted("a")
	_, other := w.granted("b")
	must(t, c.Mkdir(venv, 0o755))
	must(t, c.WriteFile(venv+"/small", []byte("one"), 0o644))
	if err := c.WriteFile(venv+"/large", make([]byte, 1<<20), 0o644); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("writing beyond the limit: %v, want ENOSPC", err)
	}
	if _, err := other.Stat(venv); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("another Pod: %v, want ENOENT", err)
	}

	w.stop()
	w.Restart()
	w.share()
	reads(t, other, "one")
	reads(t, c, "one")
	if text, err := c.ReadFile(venv + "/small"); err != nil || string(text) != "one" {
		t.Errorf("after a reconnect and a restart of the agent: %q, %v", text, err)
	}

	p.Grant()
	p.AwaitStatus(isReady)
	p.Grant(w.grant(p))
	p.AwaitStatus(isReady)
	reads(t, c, "one")
	if _, err := c.Stat(venv); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("in a new mount: %v, want ENOENT", err)
	}
}
