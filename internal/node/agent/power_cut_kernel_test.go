package agent_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/soak"
)

// ext4Disk is a filesystem on a loop device.
type ext4Disk struct {
	t            *testing.T
	image, point string
}

// mountExt4 mounts a new disk until the node is closed.
func mountExt4(t *testing.T, point, size string) ext4Disk {
	t.Helper()
	d := ext4Disk{t, filepath.Join(t.TempDir(), "disk"), point}
	must(t, os.MkdirAll(point, 0o755))
	runProgram(t, "mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_journal_init=1", d.image, size)
	d.mount()
	return d
}

func runProgram(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %v: %v: %s", name, args, err, out)
	}
}

// mount waits until the previous mount is gone. Without periodic commits, only what is synced is stored.
func (d ext4Disk) mount() {
	d.t.Helper()
	var device *os.File
	var err error
	await.Until(d.t, "the disk is unused", func() bool {
		device, err = loop.Attach(d.image)
		return !errors.Is(err, loop.ErrAttached)
	})
	must(d.t, err)
	defer device.Close()
	must(d.t, unix.Mount(device.Name(), d.point, "ext4", 0, "commit=600,noinit_itable"))
}

// cutPower fails all further I/O, and discards what has not been committed.
func (d ext4Disk) cutPower() {
	d.t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	dir, err := os.Open(d.point)
	must(d.t, err)
	must(d.t, errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush), dir.Close()))
}

// rebootDisks follows cutPower. It checks the images of all copies before the agent starts.
func rebootDisks(t *testing.T, p *agenttest.Pod, disks ...ext4Disk) {
	t.Helper()
	n := p.N
	powerOff(t, n, p)
	for _, d := range disks {
		must(t, unix.Unmount(d.point, unix.MNT_DETACH))
		d.mount()
	}
	records, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*/copy.json"))
	for _, record := range records {
		image := filepath.Join(t.TempDir(), "copy")
		runProgram(t, "cp", "--sparse=always", filepath.Join(filepath.Dir(record), "disk.img"), image)
		runProgram(t, "e2fsck", "-p", "-E", "journal_only", image)
		runProgram(t, "e2fsck", "-f", "-n", image)
	}
	n.BootID += "+"
	n.Restart()
}

func writeSynced(path, content string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	_, err = f.WriteString(content)
	return errors.Join(err, f.Sync(), dir.Sync())
}

func contentOf(path string) string { return strings.Repeat(path, 500) }

// cutWhileWriting writes files to each target, and calls cut once count of them are synced. It returns those.
func cutWhileWriting(t *testing.T, p *agenttest.Pod, targets []string, count int, cut func()) (synced []string) {
	t.Helper()
	type result struct {
		path string
		err  error
	}
	results, stop := make(chan result), make(chan struct{})
	var writers sync.WaitGroup
	defer writers.Wait()
	defer close(stop)
	for _, target := range targets {
		writers.Go(func() {
			for {
				path := fmt.Sprintf("%s/%x", target, rand.Uint64())
				select {
				case results <- result{path, writeSynced(filepath.Join(p.VolumePath(), path), contentOf(path))}:
				case <-stop:
					return
				}
			}
		})
	}
	for range count {
		r := <-results
		must(t, r.err)
		synced = append(synced, r.path)
	}
	cut()
	return synced
}

//soak:also workspaces
func TestAPowerCutLosesNoSyncedWriteAndNoLowerLayer(t *testing.T) {
	t.Parallel()
	var down atomic.Bool
	n := newGitNode(t, &gitserver.HTTPS{BeforeUploadPack: func(*http.Request) {
		if down.Load() {
			panic(http.ErrAbortHandler)
		}
	}})
	n.StopAgent()
	// Two disks, because a sync of the claim must not commit the node's changes.
	root, claim := mountExt4(t, n.Root, "512M"), mountExt4(t, n.SharedVolume, "512M")
	cut := func() { root.cutPower(); claim.cutPower() }
	p, app := enableCopyOnWrite(n.Node).RunningPod("pod"), copyOf(n.repository("app"))
	app.Size = 64 * mebibyte
	parent := workspaceOf(n.Node, app)
	mustMount(p, parent)
	write(p, "app/deps", "installed")
	mustSnapshot(p, "app", "deps@deleted")
	copied, fork := fromSnapshot(app, "deps@deleted"), forkFrom(n.Node, parent, "fork@f1")
	copied.Target, fork.Target = "copied", "fork"
	mustKeepOnly(p, app, copied, fork)
	must(t, os.RemoveAll(storeDir(n.Node, "deps@deleted")))
	down.Store(true)

	rounds, random := soak.Size(3, 40), soak.Rand(t)
	var synced []string
	for range rounds {
		p.RequestSave(mountedCopy(p, "fork").ID)
		p.Reconcile()
		synced = append(synced, cutWhileWriting(t, p, []string{"app", "copied", "fork"}, 2+random.IntN(60), cut)...)
		rebootDisks(t, p, root, claim)
		startAgain(p)
		for _, path := range synced {
			mustRead(p, path, contentOf(path))
		}
		mustRead(p, "app/README.md", "read me\n")
		for _, target := range []string{"copied", "fork"} {
			mustRead(p, target+"/README.md", "read me\n")
			mustRead(p, target+"/deps", "installed")
		}
	}
	mustKeepOnly(p)
	awaitNoCopiesOf(p)
	mustHaveNoCopies(t, n.Node)
}

func TestAPowerCutUndoesNeitherADiscardNorAReportedSnapshot(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StopAgent()
	root, claim := mountExt4(t, n.Root, "128M"), mountExt4(t, n.SharedVolume, "32M")
	p := enableCopyOnWrite(n).RunningPod("pod")
	mustMount(p, scratch("s"), workspaceOf(n, scratch("w")))
	must(t, writeSynced(filepath.Join(p.VolumePath(), "s/file"), "discarded"))
	write(p, "w/file", "stored")
	mustSnapshot(p, "w", "a@1")
	mustKeepOnly(p)
	root.cutPower()
	claim.cutPower()
	rebootDisks(t, p, root, claim)
	p.Grant(scratch("s"), fromSnapshot(scratch("copied"), "a@1"))
	startAgain(p)
	mustRead(p, "s/file", "")
	mustRead(p, "copied/file", "stored")
}

// takeAllSpace allocates every block that is free, those reserved for root included.
func takeAllSpace(t *testing.T, filler *os.File) {
	t.Helper()
	must(t, unix.Syncfs(int(filler.Fd()))) // freed blocks are reused only after a commit
	for size := int64(64 * mebibyte); size >= 4096; {
		info, err := filler.Stat()
		must(t, err)
		if err := unix.Fallocate(int(filler.Fd()), 0, info.Size(), size); errors.Is(err, unix.ENOSPC) {
			size /= 8
		} else {
			must(t, err)
		}
	}
}

// changeRandomly makes one change to a file and to want, its expected content.
func changeRandomly(random *rand.Rand, f, direct *os.File, want, aligned []byte) error {
	const block = 4096
	size := (1 + random.IntN(len(aligned)/block)) * block
	at := random.IntN((len(want)-size)/block) * block
	part, fd := want[at:at+size], int(f.Fd())
	switch op := random.IntN(5); op {
	case 0:
		return unix.Fallocate(fd, 0, int64(at), 16*int64(size))
	case 1, 2:
		clear(part)
		return unix.Fallocate(fd, []uint32{unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE}[op-1]|unix.FALLOC_FL_KEEP_SIZE, int64(at), int64(size))
	case 3:
		f = direct
	}
	copy(aligned, bytes.Repeat([]byte{byte(1 + random.IntN(255))}, size))
	copy(part, aligned)
	_, err := f.WriteAt(aligned[:size], int64(at))
	return err
}

//soak:also workspaces
func TestATenantSeesNoErrorWhileSomethingElseKeepsTheNodesDiskFull(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StopAgent()
	mountExt4(t, n.Root, "64M")
	p := enableCopyOnWrite(n).RunningPod("pod")
	mustMount(p, scratch("s"))
	open := func(path string, flags int) *os.File {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|flags, 0o644)
		must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	filler := open(filepath.Join(n.Root, "filler"), 0)
	takeAllSpace(t, filler)
	path, want := filepath.Join(p.VolumePath(), "s/file"), make([]byte, 4*mebibyte)
	f, direct := open(path, 0), open(path, unix.O_DIRECT)
	aligned, err := unix.Mmap(-1, 0, 32<<10, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	must(t, errors.Join(err, f.Truncate(int64(len(want)))))
	defer func() { must(t, unix.Munmap(aligned)) }()
	random := soak.Rand(t)
	for range 30 {
		for range 30 {
			must(t, changeRandomly(random, f, direct, want, aligned))
		}
		must(t, f.Sync())
		takeAllSpace(t, filler) // including any hole that was punched into the image
	}
	must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	if got, err := os.ReadFile(path); err != nil || !bytes.HasPrefix(got, want) {
		t.Errorf("the file has another content, or %v", err)
	}

	// Every block must still be writable: the copy fills up, and only then is there an error.
	must(t, errors.Join(f.Truncate(0), f.Sync()))
	_, err = f.Write(make([]byte, grant.MinSize))
	wants(t, "writing more than the size", err, unix.ENOSPC)
	must(t, f.Sync())
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, []string{"s"}, nil)
}
