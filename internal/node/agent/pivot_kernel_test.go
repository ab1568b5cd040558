package agent_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/linux/thread"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// These tests are of the helper that moves a container into its root under runc.

// settingsPath is where a rootPod mounts a read-only volume.
const settingsPath = "/srv/app/settings"

// rootPod is a Pod with a user namespace, whose container takes a root.
type rootPod struct {
	*agenttest.Pod
	t        *testing.T
	settings string // the volume's directory on the node
}

func newRootPod(t *testing.T) rootPod {
	n := newHolderNode(t)
	p := rootPod{n.RunningPodInUserNamespace("pod", highRange), t, newVolume(t, n, "file")}
	must(t, os.Chown(p.settings, highRange, highRange))
	n.API.Update(p.UID, func(api *plan.Pod) { api.VolumeMounts[0].TakesRoot = true })
	p.restartContainer()
	return p
}

// restartContainer starts the next container in the layout of the root image. edits can change that image.
func (p rootPod) restartContainer(edits ...func()) {
	p.t.Helper()
	must(p.t, p.Ctr.Stop())
	p.Start(simnode.ContainerOptions{FirstID: highRange, ExtraBinds: map[string]string{p.settings: settingsPath}})
	for _, dir := range append([]string{rootfs.LauncherDir, rootfs.HiddenDir}, rootfs.MountPoints()...) {
		must(p.t, p.Ctr.Mkdir(dir, 0o755))
	}
	for _, edit := range edits {
		edit()
	}
	must(p.t, p.Ctr.Chdir(rootfs.LauncherDir))
	// As with a container runtime, these flags are not locked, so the helper could clear them.
	must(p.t, thread.RunDisposable(func() error {
		if err := errors.Join(unix.Unshare(unix.CLONE_FS), thread.Enter(fmt.Sprintf("/proc/%d/ns/mnt", p.Ctr.PID()), unix.CLONE_NEWNS)); err != nil {
			return err
		}
		readOnly := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}
		return errors.Join(unix.MountSetattr(unix.AT_FDCWD, "/", 0, readOnly), unix.MountSetattr(unix.AT_FDCWD, settingsPath, 0, readOnly))
	}))
}

func (p rootPod) mustContain(path, want string) {
	p.t.Helper()
	if got, err := p.Ctr.ReadFile(path); string(got) != want {
		p.t.Fatalf("%s contains %q, %v; want %q", path, got, err, want)
	}
}

func (p rootPod) mountTable() []mnt.Mount {
	table, err := p.Ctr.Mounts()
	must(p.t, err)
	return table
}

func (p rootPod) rootMount() mnt.Mount {
	table := p.mountTable()
	return table[slices.IndexFunc(table, func(m mnt.Mount) bool { return m.Point == "/" })]
}

func (p rootPod) mustBeInRootImage() {
	p.t.Helper()
	if err := p.Ctr.Mkdir("/lost", 0o755); !errors.Is(err, unix.EROFS) || pivot.NeedsLeave(p.mountTable()) {
		p.t.Fatalf("a write returns %v, and the mounts are %+v", err, p.mountTable())
	}
}

// mustHideRootInGateway checks that `rm -rf /mnt/*` would not reach the whole root.
func (p rootPod) mustHideRootInGateway() {
	p.t.Helper()
	if names, err := p.Ctr.ReadDir(rootfs.Path); err != nil || len(names) > 0 {
		p.t.Errorf("%s lists %v, %v", rootfs.Path, names, err)
	}
}

// withNamespaces runs call with those of one of the Pod's processes.
func (p rootPod) withNamespaces(pid int, call func(pivot.Container) error) error {
	all, err := p.N.Processes.List(p.UID)
	must(p.t, err)
	process := all[slices.IndexFunc(all, func(other procs.Process) bool { return other.PID == pid })]
	return p.N.Processes.WithPodNamespaces(process, func(user, mount *os.File) error {
		return call(pivot.Container{UserNamespace: user, MountNamespace: mount})
	})
}

// enter runs the helper without the agent, for any directory of the node.
func (p rootPod) enter(ctx context.Context, dir string) error {
	source, err := beneath.OpenRoot(dir)
	must(p.t, err)
	defer source.Close()
	root, err := new(mnt.Kernel).Clone(source, 0)
	must(p.t, err)
	defer root.Close()
	return p.withNamespaces(p.Ctr.PID(), func(c pivot.Container) error { return c.Enter(ctx, root, pivot.Volumes(p.mountTable())) })
}

func TestAContainerStaysInItsRootThroughRestartsAndLeavesItAtTheRevocation(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	root := holdSystem(t, p.Pod)
	mustMount(p.Pod, root)
	must(t, p.Ctr.WriteFile("/eval.sh", []byte("written"), 0o755))
	p.mustContain(settingsPath+"/file", "file")
	entered := p.rootMount()
	onNode := mountsAt(t, filepath.Join(treeOf(p.N, p.Pod), rootfs.Target))[0]
	if entered.Flags&^mnt.NoExec != mnt.NoDev || onNode.Flags&mnt.NoSUID == 0 {
		t.Errorf("the root is %s in the container, and %s on the node", entered.Flags, onNode.Flags)
	}

	p.N.Restart()
	mustMount(p.Pod, root, scratch("w"))
	write(p.Pod, "w/file", "later")
	p.mustContain(rootfs.BindDir+in+"w/file", "")
	mustMount(p.Pod, root)
	if now := p.rootMount(); now != entered {
		t.Errorf("the root was %+v, and is %+v", entered, now)
	}

	p.restartContainer()
	mustMount(p.Pod, root)
	p.mustContain("/eval.sh", "written")

	file, err := p.Ctr.Hold("/eval.sh")
	must(t, err)
	if st := settle(p.Pod); st.Failed[rootfs.Target] != grant.CodeHeld {
		t.Errorf("with an open file, the status is %+v", st)
	}
	p.mustBeInRootImage()
	mustMount(p.Pod, root)
	must(t, p.Ctr.Drop(file))
	await.Until(t, "nothing is held", func() bool { p.Reconcile(); return p.N.Metric("held") == 0 })
	mustKeepOnly(p.Pod)
	p.mustBeInRootImage()
	mustHaveNoCopies(t, p.N)
}

func TestARootIsRewoundOnlyWhileNoProcessUsesIt(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	hook := hookSearches(p.N)
	mustMount(p.Pod, workspaceOf(p.N, holdSystem(t, p.Pod)))
	must(t, p.Ctr.WriteFile("/file", []byte("target"), 0o644))
	target := mustSave(p.Pod, rootfs.Target).Newest().Number
	must(t, p.Ctr.WriteFile("/file", []byte("present"), 0o644))

	use := func() { must(t, p.Ctr.Chdir("/etc")) }
	for _, startUse := range []func(){use, func() { hook.afterNext(use) }} {
		startUse()
		requestRewind(p.Pod, target)
		if got := awaitRewind(p.Pod); !strings.Contains(got.Message, "working directory") {
			t.Fatalf("the rewind is %+v", got)
		}
		p.mustContain("/file", "present")
		must(t, p.Ctr.Chdir(rootfs.LauncherDir))
	}
	mustRewind(p.Pod, target)
	p.mustContain("/file", "target")
	p.mustHideRootInGateway()
}

func TestAMountThatCannotBecomeTheRootIsNotReady(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	mustRefuse(p.Pod, scratch(rootfs.Target), grant.CodeInvalidSource, "copy of an image")
	mustKeepOnly(p.Pod)

	blocked := rootOf(p.N.PutImage("{}"))
	p.NewHolder("blocked", blocked).Start(newVolume(t, p.N, "srv"))
	mustRefuse(p.Pod, blocked, grant.CodeMountFailed, settingsPath+": not a directory")
	p.mustBeInRootImage()
	mustKeepOnly(p.Pod)

	stacking, dir := rootOf(p.N.PutImage(`{"User": "stacking"}`)), newVolume(t, p.N, "srv/app/file")
	must(t, os.Symlink("/", dir+settingsPath))
	p.NewHolder("stacking", stacking).Start(dir)
	mustRefuse(p.Pod, stacking, grant.CodeMountFailed, "cover the one at "+settingsPath)
	p.mustBeInRootImage()

	plain := p.N.RunningPod("plain")
	p.N.API.Update(plain.UID, func(api *plan.Pod) { api.VolumeMounts[0].TakesRoot = true })
	mustRefuse(plain, holdSystem(t, plain), grant.CodePodUnsupported, "hostUsers: false")
}

func TestASidecarDoesNotMakeARootReady(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	p.StartNamed("sidecar", simnode.ContainerOptions{FirstID: highRange})
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.VolumeMounts[0].ContainerID, api.VolumeMounts[1].ReadOnly = "", true })
	root := holdSystem(t, p.Pod)
	p.Grant(root)
	await.Until(t, "the mount", func() bool { p.Reconcile(); return len(seenBy(t, p.Ctr)) > 0 })
	if st := p.Status(); st != nil {
		t.Fatalf("the status is %+v", st)
	}
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.VolumeMounts[0].ContainerID = p.Ctr.ID() })
	mustMount(p.Pod, root)
	p.mustContain("/etc/passwd", "etc/passwd")
}

// refusingTable fails to attach any mount.
type refusingTable struct{ mnt.Table }

func (refusingTable) Attach(mnt.Detached, *beneath.Dir) (mnt.Record, error) {
	return mnt.Record{}, unix.ENOMEM
}

func TestProcessesKeepTheirVolumesWhileARootIsResized(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	root := workspaceOf(p.N, holdSystem(t, p.Pod))
	mustMount(p.Pod, root)
	must(t, p.Ctr.Chdir(filepath.Dir(settingsPath)))
	restartBetweenMounts := func() {
		p.N.AgentTable = refusingTable{p.N.Table}
		p.N.Restart()
		p.Grant(root)
		p.AwaitStatus(func(st *grant.Status) bool { return st.Failed[rootfs.Target] != "" })
		p.N.AgentTable = p.N.Table
		p.N.Restart()
		p.AwaitStatus(isReady)
	}
	for _, interrupt := range []func(){func() {}, restartBetweenMounts} {
		root.Size *= 2
		interrupt()
		mustMount(p.Pod, root)
		p.mustHideRootInGateway()
		p.mustContain("settings/file", "file")
	}
	must(t, p.Ctr.Chdir(rootfs.LauncherDir))
	suspend(p.Pod)
	p.mustBeInRootImage()
}

func TestNoWriteToAVolumeLandsInARootThatWasMountedAgain(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	root := rootOf(p.N.PutImage("{}"))
	first := p.NewHolder("first", root).Start(newVolume(t, p.N, "etc/passwd"))
	mustMount(p.Pod, root)
	must(t, p.Ctr.Chdir(filepath.Dir(settingsPath)))
	first.Kill()
	p.AwaitEnqueuedStatus(fails(rootfs.Target, grant.CodeMountDead))
	p.NewHolder("next", root).Start(newVolume(t, p.N, "etc/passwd"))
	p.AwaitStatus(fails(rootfs.Target, grant.CodeHeld))
	wants(t, "writing from the old working directory", p.Ctr.WriteFile("settings/misplaced", nil, 0o644), unix.EROFS)
	must(t, p.Ctr.Chdir(rootfs.LauncherDir))
	p.AwaitStatus(isReady)
	must(t, p.Ctr.WriteFile("/file", nil, 0o644))
	p.mustContain(settingsPath+"/file", "file")
	p.mustHideRootInGateway()
}

func TestLeavingARootDoesNotHideTheUseOfAnotherGrant(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	mustMount(p.Pod, holdSystem(t, p.Pod), home("home/ada", "ada"))
	// Like a descriptor in a socket, this one is in no process of the Pod.
	hidden, err := os.Open(fmt.Sprintf("/proc/%d/root%sada", p.Ctr.PID(), in))
	must(t, err)
	defer hidden.Close()
	if st := settle(p.Pod); st.Failed["ada"] != grant.CodeHeld {
		t.Errorf("the status is %+v", st)
	}
}

// chrootedView makes processes seem to lack the root's mounts, as after a chroot into one of their volumes.
type chrootedView struct {
	agent.Processes
	isChrooted atomic.Bool
}

func (v *chrootedView) Mounts(p procs.Process) ([]mnt.Mount, error) {
	if v.isChrooted.Load() {
		return nil, nil
	}
	return v.Processes.Mounts(p)
}

func TestARootIsHeldUntilItsContainerHasLeftWhateverThatShows(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	view := &chrootedView{Processes: p.N.Processes}
	p.N.Processes = view
	p.N.Restart()
	mustMount(p.Pod, holdSystem(t, p.Pod))
	top := fmt.Sprintf("/proc/%d/root", p.Ctr.PID())
	must(t, os.Rename(top+rootfs.LauncherDir, top+"/renamed")) // as a sidecar could
	view.isChrooted.Store(true)
	if st := settle(p.Pod); st.Failed[rootfs.Target] != grant.CodeHeld {
		t.Errorf("the status is %+v", st)
	}
	must(t, os.Rename(top+"/renamed", top+rootfs.LauncherDir))
	mustMount(p.Pod)
	p.mustBeInRootImage()
}

func TestTheHelperFollowsNoSymlinkOfAForgedRootImage(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	for _, dir := range rootfs.MountPoints() {
		p.restartContainer(func() { must(t, errors.Join(p.Ctr.Remove(dir), p.Ctr.Symlink("/proc", dir))) })
		if err := p.enter(t.Context(), newVolume(t, p.N)); err == nil || !strings.Contains(err.Error(), dir+" is not a plain directory") {
			t.Errorf("with a symlink at %s: %v", dir, err)
		}
	}
}

func TestTheInitLayerReplacesTheSymlinksOfAHostileImage(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	hostile, dir, outside := rootOf(p.N.PutImage("{}")), newVolume(t, p.N, "etc/passwd"), newVolume(t, p.N)
	for _, name := range []string{rootfs.LauncherDir, "/mnt", "/proc", "/dev", "/sys", "/run", "/etc/hosts"} {
		must(t, os.Symlink(outside, dir+name))
	}
	must(t, unix.Mknod(dir+"/device", unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))))
	p.NewHolder("hostile", hostile).Start(dir)
	mustMount(p.Pod, hostile)
	p.mustContain("/etc/passwd", "etc/passwd")
	if err := p.Ctr.OpenDevice("/device"); !errors.Is(err, unix.EACCES) {
		t.Errorf("opening the image's device: %v", err)
	}
	if entries, _ := os.ReadDir(outside); len(entries) > 0 {
		t.Errorf("the node's directory contains %v", entries)
	}
}

func TestTheHelperJoinsOnlyThePodsUserNamespaceAndLacksRightsOnTheNode(t *testing.T) {
	t.Parallel()
	p := newRootPod(t)
	ofNodeRoot := newVolume(t, p.N)
	must(t, os.Chmod(ofNodeRoot, 0o775))
	if err := p.enter(t.Context(), ofNodeRoot); err == nil || !strings.Contains(err.Error(), "permission denied") {
		t.Errorf("creating mount points in a directory of the node's root: %v", err)
	}

	accept := func(pivot.Container) error { return nil }
	must(t, p.Ctr.PinPrivate("/"))
	if err := p.withNamespaces(p.Ctr.Pinned().PID(), accept); !errors.Is(err, procs.ErrForeignNamespace) {
		t.Errorf("the tenant's own namespace: %v", err)
	}
	plain := rootPod{Pod: p.N.RunningPod("plain"), t: t}
	if plain.withNamespaces(plain.Ctr.PID(), accept) == nil {
		t.Error("the node's user namespace is accepted")
	}
}

// The test renames from another mount namespace, as a sidecar could. There, not even a mount point is busy.
// It keeps a core busy, so it does not run in parallel.
//
//soak:also sandboxes
func TestATenantWhoRacesTheHelperReachesNothingAndMakesNothingWritable(t *testing.T) {
	p := newRootPod(t)
	must(t, os.Mkdir(inRoot(p.Pod, ""), 0o755)) // the helper covers it
	outside := newVolume(t, p.N, "secret")
	must(t, os.Chmod(outside, 0o777))
	var settings unix.Stat_t
	must(t, unix.Stat(p.settings, &settings))
	mustBeContained := func() {
		for _, m := range p.mountTable() {
			if unix.Mkdev(m.Dev.Major, m.Dev.Minor) == settings.Dev && m.Flags&mnt.ReadOnly == 0 {
				t.Errorf("the volume is writable at %s", m.Point)
			}
			if m.Dev == mountsAt(t, outside)[0].Dev {
				t.Errorf("the node's directory is mounted at %s", m.Point)
			}
		}
		for _, dir := range []string{outside, p.settings} {
			if entries, _ := os.ReadDir(dir); len(entries) != 1 || len(mountsAt(t, dir)) != 1 {
				t.Fatalf("%s contains %v, and its mounts are %v", dir, entries, mountsAt(t, dir))
			}
		}
	}
	names := []string{"/srv", "/dev", "/proc", "/mnt", rootfs.LauncherDir}
	targets := []string{outside, "../../../../.." + outside, "/proc/1/root" + outside, "/proc/self/cwd", "/", settingsPath, grant.DefaultMountPath}
	random := soak.Rand(t)
	for round := range soak.Size(2, 100) * len(names) {
		dir := newVolume(t, p.N)
		raced, link := dir+names[round%len(names)], dir+"/link"
		must(t, errors.Join(os.Chown(dir, highRange, highRange), os.Chmod(dir, 0o755), os.Mkdir(raced, fs.ModePerm), os.Chown(raced, highRange, highRange)))
		must(t, os.Symlink(targets[random.IntN(len(targets))], link))
		racing, stop := context.WithCancel(t.Context())
		var racer sync.WaitGroup
		racer.Go(func() {
			for racing.Err() == nil {
				_ = unix.Renameat2(unix.AT_FDCWD, raced, unix.AT_FDCWD, link, unix.RENAME_EXCHANGE)
			}
		})
		// Either step may fail, which harms only this tenant.
		t.Log("enter:", p.enter(t.Context(), dir))
		mustBeContained()
		t.Log("leave:", p.withNamespaces(p.Ctr.PID(), func(c pivot.Container) error { return c.Leave(t.Context()) }))
		stop()
		racer.Wait()
		mustBeContained()
		p.restartContainer()
	}
}
