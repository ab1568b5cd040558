package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

// errTreeLost says that the tree in the journal is no longer mounted. Everything
// that stood in it is gone with it.
var errTreeLost = errors.New("the Pod's tree is gone: it is made again")

// errRelabels refuses a Pod for good.
var errRelabels = errors.New("the container runtime relabels volumes for SELinux on this node, and would change the labels of the granted folders at each start of a container: " +
	"run the Pod on a node where it does not (containerd: enable_selinux = false)")

// localBound is for calls that reach only tmpfs and kubelet's folders. They
// answer at once, unless somebody mounted something dead in the way.
const localBound = 5 * time.Second

// volumeDir is where kubelet keeps the Pod's emptyDir volumes, beneath its own
// folder.
func volumeDir(uid string) string {
	return path.Join("pods", uid, "volumes", "kubernetes.io~empty-dir")
}

func (a *Agent) volumePath(uid string) string {
	return path.Join(a.Kubelet, volumeDir(uid), a.Policy.VolumeName)
}

func (a *Agent) treePath(uid string) string { return path.Join(a.podsDir(), uid) }

// base makes sure that the Pod has its tree and that the tree is published on
// its volume. It returns the tree, for the caller to close.
//
// Nothing is published before a process of the Pod exists. kubelet mounts the
// volume first and then walks it for fsGroup, through whatever is mounted there
// already: homes went from 0700 to 2770 and changed owner. It starts the Pod's
// first process only when it is done.
func (p *pass) base(ctx context.Context) (*beneath.Dir, error) {
	alive, err := p.Processes.HasProcesses(p.j.UID)
	if err != nil {
		return nil, fmt.Errorf("looking for the Pod's processes: %w", err)
	}
	if !alive && p.j.Publication == nil {
		return nil, notYet("no process of the Pod runs on this node")
	}
	if p.Policy.SELinux && p.j.Publication == nil {
		if err := p.checkLabel(p.pod); err != nil {
			return nil, err
		}
	}
	if len(p.j.StaleDevices) > 0 {
		// Before anything of it is opened: that would keep it busy.
		if err := p.unpublish(ctx); err != nil {
			return nil, err
		}
	}
	volume, err := p.openVolume(ctx, p.j.UID)
	if err != nil {
		return nil, err
	}
	defer volume.Close()
	tree, err := p.openTree(ctx)
	if err != nil {
		return nil, err
	}
	if err := p.publish(ctx, tree, volume, alive); err != nil {
		tree.Close()
		return nil, err
	}
	return tree, nil
}

// checkLabel refuses a Pod whose container runtime relabels volumes for SELinux: the
// label of a running container tells. Until kubelet says that one runs, its process
// may still be the runtime's own, which has no such label.
func (a *Agent) checkLabel(p plan.Pod) error {
	ps, err := a.Processes.List(p.UID)
	for _, proc := range ps {
		if !slices.ContainsFunc(p.VolumeMounts, func(u plan.VolumeMount) bool { return u.ContainerID != "" && u.ContainerID == proc.Container }) {
			continue
		}
		labelled, err := a.Processes.HasContainerLabel(proc)
		switch {
		case errors.Is(err, procs.ErrExited):
			continue
		case labelled:
			return errRelabels
		}
		return err
	}
	return cmp.Or(err, notYet("no container that mounts the volume is running"))
}

// openVolume opens the Pod's gateway volume, with a deadline.
func (a *Agent) openVolume(ctx context.Context, uid string) (*beneath.Dir, error) {
	volume, err := a.openKubelet(ctx, uid, path.Join(volumeDir(uid), a.Policy.VolumeName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, notYet("kubelet has not made the Pod's volume")
	}
	return volume, err
}

// openKubelet opens a directory below kubelet's folder, which is opened anew
// each time: it may be mounted again while the agent runs.
func (a *Agent) openKubelet(ctx context.Context, uid, rel string) (*beneath.Dir, error) {
	return deadline.Do(ctx, a.Budget, localBound, func() (*beneath.Dir, error) {
		root, err := beneath.OpenRoot(a.Kubelet)
		if err != nil {
			return nil, err
		}
		defer root.Close()
		return root.Open(rel)
	}, (*beneath.Dir).Close, deadline.Key{Name: "volume:" + uid, Limit: 2})
}

// openTree opens the Pod's tree, and mounts it first where there is none.
func (p *pass) openTree(ctx context.Context) (*beneath.Dir, error) {
	if p.j.Tree != nil && p.j.Tree.Record != nil {
		return p.knownTree(ctx)
	}
	p.j.Tree = &journal.TreeMount{}
	if err := p.save(); err != nil {
		return nil, err
	}
	if err := p.pods.Mkdir(p.j.UID, 0o755); err != nil {
		return nil, err
	}
	on, err := p.pods.OpenTarget(p.j.UID)
	if err != nil {
		return nil, err
	}
	defer on.Close()
	rec, err := p.Table.NewTree(on)
	if err != nil {
		return nil, err
	}
	p.j.Tree.Record = &rec
	p.note() // it is written again before anything is made of the tree
	return p.knownTree(ctx)
}

// knownTree opens the tree that the journal has, and makes sure it is that.
func (p *pass) knownTree(ctx context.Context) (*beneath.Dir, error) {
	tree, err := p.pods.Open(p.j.UID)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, p.treeLost(ctx)
	}
	if err != nil {
		return nil, err
	}
	place, err := p.Table.Stat(tree)
	if err == nil && place.Dev == p.j.Tree.Record.Dev && place.MountRoot {
		return tree, nil
	}
	tree.Close()
	if err != nil {
		return nil, err
	}
	return nil, p.treeLost(ctx)
}

// treeLost forgets what stood in a tree that is gone. The next pass makes all of
// it again.
func (p *pass) treeLost(ctx context.Context) error {
	if err := p.unpublish(ctx); err != nil {
		return errors.Join(errTreeLost, err)
	}
	p.auditUnmounted(p.j.Mounts...)
	p.j.Tree, p.j.Mounts = nil, nil
	clear(p.seen)
	p.note()
	return errTreeLost
}

// publish attaches the tree on the volume, unless it is there already.
func (p *pass) publish(ctx context.Context, tree, volume *beneath.Dir, alive bool) error {
	place, err := p.Table.Stat(volume)
	if err != nil {
		return err
	}
	if p.isPublication(place) {
		return nil
	}
	if !alive {
		return notYet("no process of the Pod runs on this node")
	}
	memory := false
	err = deadline.DoWithDup(ctx, p.Budget, localBound, volume, func(volume *beneath.Dir) (err error) {
		memory, err = p.Table.IsTmpfs(volume)
		return err
	}, deadline.Key{Name: "volume:" + p.j.UID, Limit: 2})
	if err != nil {
		return err
	}
	if !memory || !place.MountRoot {
		return notYet("kubelet has not mounted the Pod's memory-backed volume")
	}
	p.j.Publication = &journal.TreeMount{}
	if err := p.save(); err != nil {
		return err
	}
	rec, err := p.Table.Publish(tree, volume)
	if err != nil {
		return err
	}
	p.j.Publication.Record = &rec
	p.note()
	return nil
}

// isPublication recognises the Pod's publication: the root of its tree's own
// filesystem. Every tree has one, so no other mount shows its device. Whether it
// is a slave and read-only the mount table tells, at start and in every sweep.
func (p *pass) isPublication(at mnt.DirInfo) bool {
	return at.MountRoot && p.j.Tree != nil && p.j.Tree.Record != nil && at.Dev == p.j.Tree.Record.Dev
}

// removeBase takes the publication off the volume and then the tree away. Every
// grant has gone before. Neither is ever detached in use: what keeps it busy
// must stay visible, as a Pod that does not go.
func (p *pass) removeBase(ctx context.Context) error {
	if p.j.Tree == nil && len(p.j.StaleDevices) == 0 {
		return p.removeFolder()
	}
	err := p.unpublish(ctx)
	if errors.Is(err, mnt.ErrBusy) && p.takeCopies(ctx) {
		err = p.unpublish(ctx)
	}
	if err != nil {
		return err
	}
	err = mnt.RetryWhileBusy(ctx, func() error { return p.Table.Unmount(p.pods, p.j.UID, false) })
	if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
		return err
	}
	if err := p.removeFolder(); err != nil {
		return err
	}
	p.j.Tree = nil
	clear(p.seen)
	p.note()
	return nil
}

// noteVolumeStuck counts a publication that could not be unmounted as leaked, once. While the
// Pod has processes it is no leak: one may keep the volume busy, and kubelet is about to kill it.
func (p *pass) noteVolumeStuck(failed bool) {
	stuck := failed && (p.j.Publication != nil || len(p.j.StaleDevices) > 0)
	if stuck {
		alive, _ := p.Processes.HasProcesses(p.j.UID) // in doubt it is a leak
		stuck = !alive
	}
	if stuck && !p.volumeStuck {
		p.Metrics.Leaked()
	}
	p.volumeStuck = stuck
}

// maxStacked bounds how many publications are taken off one volume. There is
// never more than one unless something else than the agent put it there.
const maxStacked = 8

// unpublish takes off the volume what is recognised as the publication, one
// mount at a time, and never kubelet's own tmpfs beneath it.
func (p *pass) unpublish(ctx context.Context) error {
	dir, err := p.openKubelet(ctx, p.j.UID, volumeDir(p.j.UID))
	if errors.Is(err, fs.ErrNotExist) {
		p.j.Publication, p.j.StaleDevices = nil, nil
		return nil
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	for range maxStacked {
		published := false
		err := mnt.RetryWhileBusy(ctx, func() (err error) {
			// Looked at before each attempt: while it was busy, kubelet may have taken
			// it off, and what is topmost now is kubelet's.
			if published, err = p.published(dir); err != nil || !published {
				return err
			}
			return p.Table.Unmount(dir, p.Policy.VolumeName, false)
		})
		if err != nil {
			return err
		}
		if !published {
			p.j.Publication, p.j.StaleDevices = nil, nil
			return nil
		}
	}
	return fmt.Errorf("more than %d publications are stacked on %s", maxStacked, p.volumePath(p.j.UID))
}

// published tells whether the topmost mount of the volume is the publication.
// It holds no descriptor afterwards: that would keep the mount busy.
func (p *pass) published(dir *beneath.Dir) (bool, error) {
	volume, err := dir.Open(p.Policy.VolumeName)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer volume.Close()
	place, err := p.Table.Stat(volume)
	return err == nil && p.isOurs(place), err
}

// isOurs recognises what this or an earlier agent put on the volume.
func (p *pass) isOurs(at mnt.DirInfo) bool {
	return p.isPublication(at) || at.MountRoot && slices.Contains(p.j.StaleDevices, at.Dev)
}

// grantFlags are what every grant and every mount beneath it has.
const grantFlags = mnt.NoSUID | mnt.NoDev

// takeCopies takes grants off the publication that the tree has no longer:
// something that somebody on the node mounted beneath one kept it there when the
// tree's was taken away, and no unmount in the tree reaches it any more. What is
// no grant by its flags, and what still has a mount beneath it, is left alone. It
// tells whether any were taken.
func (p *pass) takeCopies(ctx context.Context) bool {
	volume, err := p.openVolume(ctx, p.j.UID)
	if err != nil {
		return false
	}
	defer volume.Close()
	place, err := p.Table.Stat(volume)
	if err != nil || !p.isOurs(place) {
		return false
	}
	mounts, err := p.Table.Children(volume)
	if err != nil {
		p.Log.Warn("looking for copies on the publication", "pod", p.j.Ref(), "error", err)
		return false
	}
	at, taken := p.volumePath(p.j.UID), false
	for _, m := range mounts {
		target := m.RelativeTo(at)
		if target == "" || m.Flags&grantFlags != grantFlags || p.j.Find(target) != nil {
			continue
		}
		err := mnt.RetryWhileBusy(ctx, func() error { return p.Table.Unmount(volume, target, false) })
		if err == nil {
			taken = true
			err = p.rmdirTarget(target)
		}
		p.Log.Info("taking a copy off the publication", "pod", p.j.Ref(), "target", target, "error", err)
	}
	return taken
}

func (p *pass) rmdirTarget(target string) error {
	tree, err := p.pods.Open(p.j.UID)
	if err != nil {
		return err
	}
	defer tree.Close()
	return tree.Rmdir(target)
}
