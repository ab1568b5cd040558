package anchor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

const (
	// pinFile is the file in holder.PinDir that keeps the holder running while its volume is in use.
	pinFile = "agent"
	// rescanInterval is the delay after a failed search for a holder's process.
	rescanInterval = time.Second
)

// Anchor is the agent's own mount of one holder's volume, from which the mounts of Pods are cloned.
type Anchor struct {
	store *Store
	id    string
	// running is canceled once the holder has exited or the anchor has been released.
	running  context.Context //nolint:containedctx // see Store.Running
	stop     context.CancelFunc
	watching sync.Once

	// Guarded by store.mu.
	users  map[string]bool // the UIDs of the Pods with a mount from it, held ones included
	leases int             // calls of Acquire without their Done

	mu      sync.Mutex // held while the anchor is created or removed; guards the fields below
	mounted bool       // this agent has pinned the holder and seen the mount
	ref     holder.Ref // does not change while there is a lease
}

func (s *Store) newAnchor(id string) *Anchor {
	a := &Anchor{store: s, id: id, users: map[string]bool{}}
	a.running, a.stop = context.WithCancel(context.Background())
	return a
}

// Ref identifies the holder.
func (a *Anchor) Ref() holder.Ref { return a.ref }

// Open opens the root of the volume. It may block indefinitely.
func (a *Anchor) Open() (*beneath.Dir, error) {
	dir, err := beneath.OpenRoot(a.path())
	if err != nil {
		return nil, err
	}
	if err := a.checkMounted(dir); err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// Done ends the lease of Acquire. The anchor is released unless a Pod uses it or another lease remains.
func (a *Anchor) Done() {
	a.store.mu.Lock()
	a.leases--
	a.store.mu.Unlock()
	a.releaseIfUnused(a.store.lifetime)
}

// AddUser records that a Pod has received a mount from the anchor. The caller must hold a lease.
func (a *Anchor) AddUser(podUID string) {
	a.store.mu.Lock()
	defer a.store.mu.Unlock()
	a.users[podUID] = true
}

func (a *Anchor) path() string { return filepath.Join(a.store.cfg.Root, a.id) }

// checkMounted returns errNoVolume for a bare mount point, which would be mounted as an empty volume.
func (a *Anchor) checkMounted(dir *beneath.Dir) error {
	info, err := a.store.cfg.Table.Stat(dir)
	if err != nil {
		return err
	}
	if !info.MountRoot {
		return errNoVolume
	}
	return nil
}

// withTimeout runs a call that may block on the volume. No other call starts until it has returned.
func withTimeout[T any](ctx context.Context, a *Anchor, call func() (T, error)) (T, error) {
	cfg := a.store.cfg
	return deadline.Do(ctx, cfg.Threads, cfg.Timeout, call, nil, deadline.Key{Name: "anchor:" + a.id, Limit: 1})
}

// ensure pins the holder and mounts its volume, unless that has been done.
func (a *Anchor) ensure(ctx context.Context, h holder.Pod) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.running.Err() != nil {
		return ErrNotRunning
	}
	if a.mounted {
		return nil
	}
	reference, isImage := strings.CutPrefix(h.Source, string(grant.KindImage)+"/")
	check := func(*beneath.Dir) error { return nil }
	if isImage {
		check = checkImageHasFiles
	}
	// ctx does not cancel the wait, because the call would continue and block the release that follows.
	volume, err := withTimeout(context.WithoutCancel(ctx), a, func() (mnt.DirInfo, error) { return a.mount(check) })
	if err != nil {
		return err
	}
	a.mounted = true
	a.ref = holder.Ref{ID: a.id, Name: h.Name}
	if isImage {
		fromRuntime := a.digestFromRuntime(volume)
		a.ref.Digest = cmp.Or(grant.ImageDigest(reference), fromRuntime, h.Digest)
	}
	a.watch()
	return nil
}

// checkImageHasFiles returns errEmptyImage if the root of an image volume is empty.
func checkImageHasFiles(root *beneath.Dir) error {
	if _, err := root.ReadDirNames(1); errors.Is(err, io.EOF) {
		return errEmptyImage
	}
	return nil
}

// mount pins the holder, calls check with the root of its volume, and attaches a clone of that volume
// at a.path(). It returns the identity of the volume's root, and may block indefinitely.
func (a *Anchor) mount(check func(root *beneath.Dir) error) (volume mnt.DirInfo, err error) {
	table := a.store.cfg.Table
	if err := os.MkdirAll(a.path(), 0o700); err != nil {
		return volume, fmt.Errorf("creating the anchor's mount point: %w", err)
	}
	var clone mnt.Detached
	err = a.inHolder(func(root, pins *beneath.Dir) error {
		if err := pins.Touch(pinFile); err != nil {
			return markNotRunning(err)
		}
		source, err := root.Open(holder.MountPath[1:])
		if err != nil {
			return err
		}
		defer source.Close()
		if err := a.checkMounted(source); err != nil {
			return err
		}
		if err := check(source); err != nil {
			return err
		}
		clone, err = table.Clone(source, 0)
		return err
	})
	if err != nil {
		return volume, err
	}
	defer clone.Close()
	if err := a.attach(clone); err != nil {
		return volume, err
	}
	dir, err := a.Open()
	if err != nil {
		return volume, err
	}
	defer dir.Close()
	return table.Stat(dir)
}

// attach attaches the clone, unless an earlier agent has attached one.
func (a *Anchor) attach(clone mnt.Detached) error {
	root, err := beneath.OpenRoot(a.store.cfg.Root)
	if err != nil {
		return err
	}
	defer root.Close()
	point, err := root.OpenTarget(a.id)
	if errors.Is(err, beneath.ErrMounted) {
		return nil
	}
	if err != nil {
		return err
	}
	defer point.Close()
	_, err = a.store.cfg.Table.Attach(clone, point)
	return err
}

// digestFromRuntime returns the digest of an image volume, or "". Pods report it only with an alpha feature gate,
// but containerd names the mount point after it: image-volumes/SANDBOX-ID/HEX.
func (a *Anchor) digestFromRuntime(volume mnt.DirInfo) string {
	list := a.store.cfg.HostMounts
	if list == nil {
		list = a.store.cfg.Table.List
	}
	table, err := list()
	if err != nil {
		a.store.cfg.Log.Warn("reading the node's mount table", "error", err)
	}
	for _, m := range table {
		// volume.Root is "" before Linux 6.8. An overlay has its own device, which is then enough.
		sameRoot := m.Root == volume.Root || m.FSType == "overlay"
		isImageVolume := path.Base(path.Dir(path.Dir(m.Point))) == "image-volumes"
		if m.Dev == volume.Dev && sameRoot && isImageVolume {
			return grant.ImageDigest("image@sha256:" + path.Base(m.Point))
		}
	}
	return ""
}

// process returns the first process of the holder's container. Errors: ErrNotRunning, or that of the search.
func (a *Anchor) process() (procs.Process, error) {
	podUID, containerID, _ := strings.Cut(a.id, ".")
	found, err := a.store.cfg.Processes.List(podUID)
	if i := slices.IndexFunc(found, func(p procs.Process) bool { return p.Container == containerID }); i >= 0 {
		return found[i], nil
	}
	if err != nil { // the list is incomplete, so the process may exist
		return procs.Process{}, err
	}
	return procs.Process{}, ErrNotRunning
}

// inHolder runs call in the holder's mount namespace, with its root directory and holder.PinDir.
func (a *Anchor) inHolder(call func(root, pins *beneath.Dir) error) error {
	p, err := a.process()
	if err != nil {
		return err
	}
	err = a.store.cfg.Processes.InMountNamespace(p, func(root *beneath.Dir) error {
		pins, err := root.Open(holder.PinDir[1:])
		if err != nil {
			return markNotRunning(err)
		}
		defer pins.Close()
		return call(root, pins)
	})
	if errors.Is(err, procs.ErrExited) || errors.Is(err, procs.ErrForeignNamespace) {
		return errors.Join(ErrNotRunning, err)
	}
	return err
}

// markNotRunning interprets an error from holder.PinDir, which exists only while the holder accepts pins.
func markNotRunning(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNotRunning
	}
	return err
}

// watch cancels a.running when the holder exits, and reports that for each of its users.
func (a *Anchor) watch() {
	s := a.store
	a.watching.Do(func() {
		go func() {
			ctx, cancel := context.WithCancel(s.lifetime)
			defer cancel()
			defer context.AfterFunc(a.running, cancel)()
			if !a.awaitExit(ctx) {
				return
			}
			a.stop()
			s.mu.Lock()
			users := slices.Collect(maps.Keys(a.users))
			s.mu.Unlock()
			for _, uid := range users {
				s.cfg.Log.Warn("a holder has exited while its volume is in use", "holder", a.id, "uid", uid)
				s.onLost(uid)
			}
		}()
	})
}

// awaitExit reports whether the holder exited before ctx was canceled.
func (a *Anchor) awaitExit(ctx context.Context) bool {
	for {
		p, err := a.process()
		if err == nil {
			err = a.store.cfg.Processes.WaitProcessExit(ctx, p)
		}
		if err == nil || errors.Is(err, ErrNotRunning) {
			return ctx.Err() == nil
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(rescanInterval):
			a.store.cfg.Log.Warn("watching a holder", "holder", a.id, "error", err)
		}
	}
}

// releaseIfUnused unmounts the anchor and unpins its holder, unless it has a user or a lease. Resync retries a failure.
func (a *Anchor) releaseIfUnused(ctx context.Context) {
	s := a.store
	unused := func() bool { return len(a.users) == 0 && a.leases == 0 && s.anchors[a.id] == a }
	a.mu.Lock()
	defer a.mu.Unlock()
	s.mu.Lock()
	release := unused()
	s.mu.Unlock()
	if !release {
		return
	}
	a.mounted = false
	if _, err := withTimeout(ctx, a, func() (struct{}, error) { return struct{}{}, a.remove() }); err != nil {
		s.cfg.Log.Warn("releasing a holder", "holder", a.id, "error", err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if unused() { // otherwise an Acquire is waiting to mount it again
		delete(s.anchors, a.id)
		a.stop()
	}
}

// remove reverts mount. The unmount is lazy, because a call of the agent may be blocked in the volume.
func (a *Anchor) remove() error {
	root, err := beneath.OpenRoot(a.store.cfg.Root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()
	err = a.store.cfg.Table.Unmount(root, a.id, true)
	if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
		return fmt.Errorf("unmounting the anchor: %w", err)
	}
	err = a.inHolder(func(_, pins *beneath.Dir) error { return pins.Unlink(pinFile) })
	if err != nil && !errors.Is(err, ErrNotRunning) {
		return fmt.Errorf("unpinning the holder: %w", err)
	}
	return root.Rmdir(a.id)
}
