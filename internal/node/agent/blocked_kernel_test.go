package agent_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

// spliceFIFO is a tenant's program that copies the FIFO dir/pipe to dir/log, as pv does.
const spliceFIFO = "splice"

func runSplice(dir string) error {
	pipe, pipeErr := unix.Open(dir+"/pipe", unix.O_RDONLY, 0)
	log, err := unix.Open(dir+"/log", unix.O_WRONLY|unix.O_CREAT, 0o644)
	for err = errors.Join(pipeErr, err); err == nil; {
		var n int64
		if n, err = unix.Splice(pipe, nil, log, nil, 4096, 0); n == 0 {
			break
		}
	}
	return err
}

func TestASaveSucceedsWhileThePodWaitsInSplice(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, newWorkspace(n, scratch("s")))
	fifo := filepath.Join(p.VolumePath(), "s/pipe")
	must(t, unix.Mkfifo(fifo, 0o644))
	pipe, err := os.OpenFile(fifo, os.O_RDWR, 0)
	must(t, err)
	defer pipe.Close()
	exited := make(chan error, 1)
	go func() {
		exit, out, err := p.Ctr.AsUser(userID, groupID).Exec("/proc/self/exe", tenantArg, spliceFIFO, in+"s")
		if exit != 0 {
			err = fmt.Errorf("exit %d: %s", exit, out)
		}
		exited <- err
	}()
	await.Until(t, "the tenant waits in splice", func() bool {
		ps, _ := n.Processes.List(p.UID)
		for _, process := range ps {
			if fsfreezetest.InSyscall(fmt.Sprintf("/proc/%d/task/*", process.PID), unix.SYS_SPLICE) {
				return true
			}
		}
		return false
	})

	mustSave(p, "s")
	_, err = pipe.WriteString("later")
	must(t, errors.Join(err, pipe.Close(), <-exited))
	mustRead(p, "s/log", "later")
}

// blockSave requests a save of the target "s" while a write to it does not return. The writer is not in the
// Pod, so the agent cannot interrupt it. blockSave returns when the freeze is about to wait for that write.
func blockSave(p *agenttest.Pod) (endWrite func()) {
	t := p.N.T
	t.Helper()
	endWrite = fsfreezetest.BlockWrite(t, filepath.Join(p.VolumePath(), "s/log"))
	p.RequestSave(mountedCopy(p, "s").ID)
	p.Reconcile()
	await.Until(t, "the freeze has started", func() bool {
		return slices.ContainsFunc(watchdogs(p), func(dir string) bool { return fsfreezetest.InSyscall(dir+"/task/*", unix.SYS_IOCTL) })
	})
	return endWrite
}

// watchdogs returns the directories in /proc of the processes that freeze the Pod's mounts.
func watchdogs(p *agenttest.Pod) (dirs []string) {
	links, _ := filepath.Glob("/proc/[0-9]*/fd/3")
	for _, link := range links {
		if file, _ := os.Readlink(link); strings.Contains(file, p.UID) && strings.HasSuffix(file, "/upper") {
			dirs = append(dirs, strings.TrimSuffix(link, "/fd/3"))
		}
	}
	return dirs
}

func TestABlockedSaveDelaysNeitherOtherPodsNorRevocationsNorARestart(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.Overlay.MaxPause = time.Hour
	enableCopyOnWrite(n).MakeSharedDir("data", 0o755, "file")
	p, other := n.RunningPod("pod"), n.RunningPod("other")
	m := workspaceOf(n, scratch("s"))
	mustMount(p, m, dataset("data", "d"))
	mustMount(other, newWorkspace(n, scratch("s")))
	endWrite := blockSave(p)

	mustSave(other, "s")
	for range 3 {
		n.Restart()
		p.Reconcile()
	}
	await.Until(t, "only the blocked watchdog and that of the last agent are left", func() bool { return len(watchdogs(p)) <= 2 })

	larger := m
	larger.Size *= 2
	p.Grant(larger, dataset("data", "d"))
	p.Reconcile()
	settle(p, dataset("data", "new"))
	mustRead(p, "d/file", "")
	mustRead(p, "new/file", "file\n")

	endWrite()
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	awaitForgotten(p)
	suspend(other)
	mustHaveNoCopies(t, n)
}

func TestABlockedSaveFailsAndLeavesTheMountWritable(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.Overlay.MaxPause = time.Millisecond
	p := enableCopyOnWrite(n).RunningPod("pod")
	m := workspaceOf(n, scratch("s"))
	mustMount(p, m)
	endWrite := blockSave(p)
	mustReportOnWorkspace(p, grant.CodeSaveFailed, "a write to the workspace has not returned")
	larger := m
	larger.Size *= 2
	if st := mustMount(p, larger); !strings.Contains(st.Messages["s"], "a save has paused") {
		t.Errorf("the status is %+v", st)
	}
	endWrite()
	write(p, "s/file", "later")
}

// A freeze can complete after both its watchdog and its agent were killed, and the next agent has started.
func TestAResyncThawsAMountThatHasNoWatchdog(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, scratch("s"))
	disks, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*/disk"))
	freeze := func() error { return exec.Command("fsfreeze", "--freeze", disks[0]).Run() }
	must(t, freeze())
	defer func() { must(t, exec.Command("fsfreeze", "--unfreeze", disks[0]).Run()) }()
	must(t, n.Agent.Resync(t.Context()))
	await.Until(t, "the mount is thawed, and so can be frozen again", func() bool { return freeze() == nil })
}

func TestAPodThatLocksItsTreeCannotKeepARevokedMount(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.MakeSharedDir("data", 0o755, "file")
	p := n.RunningPod("pod")
	mustMount(p, dataset("data", "old"))
	unlock := fsfreezetest.LockDirectory(t, p.VolumePath())
	var reconciles sync.WaitGroup
	defer reconciles.Wait()
	defer unlock()

	p.Grant(dataset("data", "old"), dataset("data", "a"), dataset("data", "b"))
	reconciles.Go(func() {
		_, _ = n.Agent.Reconcile(t.Context(), p.UID) // it fails
		p.Grant(dataset("data", "a"))
		_, _ = n.Agent.Reconcile(t.Context(), p.UID)
	})
	await.Until(t, "the revoked mount is gone", func() bool {
		return !slices.ContainsFunc(n.RemainingMounts(), func(point string) bool { return strings.HasSuffix(point, "/old") })
	})
	unlock()
	reconciles.Wait()
	await.Until(t, "the blocked calls have returned", func() bool { return n.Budget.Abandoned() == 0 })
	p.AwaitStatus(func(st *grant.Status) bool { return st.State == grant.StateReady })
	if names, err := p.Ctr.ReadDir(in); err != nil || slices.Contains(names, "b") || slices.Contains(names, "old") {
		t.Errorf("the volume has %v, %v", names, err)
	}
	mustRead(p, "a/file", "file\n")
}

func TestPodsThatLockAllTheirDirectoriesDoNotMakeTheClaimSeemDead(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StorageTimeout = time.Second
	n.Restart()
	other := n.RunningPod("other")
	var mounts []grant.Mount
	for i := range n.Policy.MaxPerPod {
		n.MakeSharedDir(fmt.Sprint("d", i), 0o755)
		mounts = append(mounts, dataset(fmt.Sprint("d", i), fmt.Sprint("d", i)))
	}
	for i := range 4 {
		mustMount(n.RunningPod(fmt.Sprint("pod", i)), mounts...)
	}
	for _, m := range mounts {
		dir, tid := filepath.Join(n.SharedVolume, m.Source), make(chan int)
		fsfreezetest.LockDirectory(t, dir)
		go func() { // a waiting writer blocks all further readers
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			tid <- unix.Gettid()
			_ = unix.Rmdir(dir + "/missing")
		}()
		fsfreezetest.AwaitSyscall(fmt.Sprint("/proc/self/task/", <-tid), unix.SYS_UNLINKAT)
	}
	must(t, n.Agent.Resync(t.Context()))
	n.MakeSharedDir("data", 0o755)
	mustMount(other, dataset("data", "d"))
}
