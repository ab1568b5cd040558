package workspacetest

import (
	"context"
	"errors"
	"os"
	"slices"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// fakeCopy implements workspace.Copy.
type fakeCopy struct {
	*agent
	dir  *directory
	lock *semaphore.Weighted
}

func (c *fakeCopy) Lock(ctx context.Context) error { return c.lock.Acquire(ctx, 1) }

func (c *fakeCopy) Unlock() { c.lock.Release(1) }

func (c *fakeCopy) read() directory {
	c.disk.mu.Lock()
	defer c.disk.mu.Unlock()
	return *c.dir
}

// change makes one step, with Disk.mu held.
func (c *fakeCopy) change(name string, change func(*directory) error) error {
	return c.step(name, func() error {
		c.disk.mu.Lock()
		defer c.disk.mu.Unlock()
		return change(c.dir)
	})
}

// changeLocked applies one change to the copy, and panics unless the copy's lock is held.
func (c *fakeCopy) changeLocked(name string, change func(*directory) error) error {
	if c.lock.TryAcquire(1) {
		panic(errUnlocked)
	}
	return c.change(name, change)
}

func (c *fakeCopy) Record() overlay.Record { return c.read().record }

func (c *fakeCopy) IsUnsaved() bool { return c.read().unsaved }

func (c *fakeCopy) IsRewinding() bool { return c.read().rewinding }

func (c *fakeCopy) HasFailed() bool { return false }

func (c *fakeCopy) IsGranted() bool { return c.read().granted }

func (c *fakeCopy) IsMounted() bool { return c.read().mounted }

func (c *fakeCopy) ClearGranted() error {
	return c.change("remove granted", func(d *directory) error {
		d.granted = false
		return nil
	})
}

func (c *fakeCopy) MarkUnsaved() error {
	return c.changeLocked("create unsaved", func(d *directory) error {
		d.unsaved, d.rewinding = true, false
		return nil
	})
}

func (c *fakeCopy) MarkRewinding() error {
	return c.changeLocked("create rewinding", func(d *directory) error {
		d.unsaved, d.rewinding = false, d.unsaved || d.rewinding
		return nil
	})
}

func (c *fakeCopy) Redraft() workspace.Draft { return &draft{copy: c} }

func (c *fakeCopy) ClearUnsaved() error {
	return c.changeLocked("remove unsaved", func(d *directory) error {
		d.unsaved, d.rewinding = false, false
		return nil
	})
}

func (c *fakeCopy) MakeReadOnly(context.Context) error {
	return c.change("make read-only", func(d *directory) error {
		if d.writers > 0 {
			return overlay.ErrBusy
		}
		d.readOnly = true
		return nil
	})
}

func (c *fakeCopy) mount() error {
	return c.changeLocked("mount", func(d *directory) error {
		d.mounted, d.readOnly = true, false
		return nil
	})
}

func (c *fakeCopy) Remount(context.Context, overlay.Request) error { return c.mount() }

func (c *fakeCopy) Bind(context.Context, overlay.Request) (mount overlay.Mount, err error) {
	err = c.changeLocked("bind", func(d *directory) error {
		if !d.mounted {
			return overlay.ErrNoCopy
		}
		d.granted = true
		mount.Copy = d.record.ID
		return nil
	})
	return mount, err
}

func (c *fakeCopy) Prepare(ctx context.Context, _ overlay.Request, rec overlay.Record) (workspace.Draft, error) {
	if err := c.Remove(ctx); err != nil {
		return nil, err
	}
	prepared := &draft{copy: c}
	err := c.changeLocked("write the record", func(d *directory) (err error) {
		if err := os.MkdirAll(d.path, 0o700); err != nil {
			return err
		}
		prepared.version, err = c.disk.takeImageLocked(d, rec)
		prepared.isEmpty = prepared.version == ""
		if err != nil {
			return err
		}
		d.record = rec
		return os.MkdirAll(d.upper(), 0o700)
	})
	if err != nil {
		return nil, err
	}
	return prepared, nil
}

func (c *fakeCopy) KeepImage(_ context.Context, version string) {
	_ = c.changeLocked("keep the image", func(d *directory) error {
		d.mounted = false
		if err := os.Rename(d.image(), c.disk.keptPath(d.record.ID)); err != nil {
			return err
		}
		c.disk.kept = append(c.disk.kept, overlay.KeptImage{Record: d.record, Version: version})
		return nil
	})
}

func (c *fakeCopy) Remove(context.Context) error {
	err := c.changeLocked("remove the record", func(d *directory) error {
		*d = directory{path: d.path}
		return nil
	})
	if err != nil {
		return err
	}
	return c.changeLocked("remove the directory", func(d *directory) error { return os.RemoveAll(d.path) })
}

func (c *fakeCopy) OpenForSave(context.Context) (stored.Layers, error) {
	opened := &layers{copy: c}
	err := c.changeLocked("open the layers", func(d *directory) (err error) {
		opened.upper, err = beneath.OpenRoot(d.upper())
		return err
	})
	if err != nil {
		opened.Close()
		return nil, err
	}
	return opened, nil
}

func (c *fakeCopy) makeIndexDir() string {
	_ = os.Mkdir(c.dir.index(), 0o700) // it may exist
	return c.dir.index()
}

// draft implements workspace.Draft.
type draft struct {
	copy    *fakeCopy
	version string
	isEmpty bool
}

func (d *draft) Version() string { return d.version }

func (d *draft) Initialize(ctx context.Context) error {
	if err := d.makeEmpty(); err != nil {
		return err
	}
	return d.Mount(ctx)
}

// Mount also evicts a kept image that did not fit.
func (d *draft) Mount(context.Context) error {
	if err := d.copy.mount(); err != nil {
		return err
	}
	ref, disk := d.copy.Record().Key.Workspace, d.copy.disk
	disk.mu.Lock()
	defer disk.mu.Unlock()
	disk.kept = slices.DeleteFunc(disk.kept, func(image overlay.KeptImage) bool { return image.Key.Workspace == ref })
	return nil
}

func (d *draft) makeEmpty() error {
	if d.isEmpty {
		return nil
	}
	return d.copy.changeLocked("replace the image", func(dir *directory) error {
		dir.mounted = false
		if err := os.RemoveAll(dir.image()); err != nil {
			return err
		}
		return os.MkdirAll(dir.upper(), 0o700)
	})
}

func (d *draft) Replace(ctx context.Context, content overlay.Content) error {
	if err := d.makeEmpty(); err != nil {
		return err
	}
	return d.write(ctx, content)
}

func (d *draft) Update(ctx context.Context, content overlay.Content) error {
	err := d.copy.changeLocked("unmount for an update", func(dir *directory) error {
		dir.mounted = false
		return nil
	})
	if err != nil {
		return err
	}
	return d.write(ctx, content)
}

func (d *draft) write(ctx context.Context, content overlay.Content) error {
	upper, err := beneath.OpenRoot(d.copy.dir.upper())
	if err != nil {
		return err
	}
	defer upper.Close()
	if err := content(ctx, upperdir.Stack{Upper: upper}, d.copy.makeIndexDir()); err != nil {
		return err
	}
	return d.copy.changeLocked("sync the content", func(*directory) error { return nil })
}

func (d *draft) Close() {}

// layers implements stored.Layers. A plain directory cannot be frozen, so a test must not write during a save.
type layers struct {
	copy   *fakeCopy
	upper  *beneath.Dir
	frozen bool
}

func (l *layers) Stack() upperdir.Stack { return upperdir.Stack{Upper: l.upper} }

func (l *layers) IndexDir() string { return l.copy.makeIndexDir() }

func (l *layers) Usage() overlay.Usage { return overlay.Usage{} }

// Check precedes each commit, so it is where a save that could have been torn fails.
func (l *layers) Check() error {
	if dir := l.copy.read(); dir.isWritable() && !l.frozen {
		return errors.New("a writable copy was saved without a freeze")
	}
	return nil
}

// FreezeStep is the name of the step in which a copy with writers is captured.
const FreezeStep = "freeze"

func (l *layers) WithFreeze(_ context.Context, capture func(*upperdir.Freeze, func(int64) error) error) error {
	l.frozen = true
	return l.copy.step(FreezeStep, func() error { return capture(nil, nil) })
}

func (l *layers) Close() { l.upper.Close() }
