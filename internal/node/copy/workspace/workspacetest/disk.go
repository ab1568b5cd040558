// Package workspacetest provides a fake workspace.Disk that needs no privileges, and conformance tests that both the
// fake and the real Disk pass.
package workspacetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
)

// Disk is a node's disk, which outlives its agents. A plain directory replaces the image of each copy, and flags
// replace its record, markers and mounts.
type Disk struct {
	dir string

	mu     sync.Mutex // guards the fields below, and those of each directory
	byName map[string]*directory
	kept   []overlay.KeptImage
}

// directory is what a copy has on the disk and in the kernel.
type directory struct {
	path             string
	record           overlay.Record
	unsaved, granted bool
	rewinding        bool
	mounted          bool
	readOnly         bool
	// writers is the number of files that are open for writing.
	writers int
}

func (d *directory) image() string { return filepath.Join(d.path, "image") }
func (d *directory) upper() string { return filepath.Join(d.image(), "upper") }
func (d *directory) index() string { return filepath.Join(d.image(), "index") }

func (d *directory) isWritable() bool { return d.mounted && !d.readOnly }

// NewDisk returns an empty disk in dir.
func NewDisk(dir string) *Disk { return &Disk{dir: dir, byName: map[string]*directory{}} }

// Step runs one change of the disk. A test can fail it before or after run, or let it hang.
type Step func(name string, run func() error) error

// NewAgent returns the disk as a new agent sees it. Each of its changes goes through step.
func (d *Disk) NewAgent(step Step) workspace.Disk {
	return &agent{disk: d, step: step, locks: map[string]*semaphore.Weighted{}}
}

// Reboot ends all mounts. The marker "granted" is lost too, which a power cut can do because it is not synced.
func (d *Disk) Reboot() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dir := range d.byName {
		dir.mounted, dir.granted, dir.writers = false, false, 0
		_ = os.RemoveAll(dir.index())
	}
}

// CopyState is what a test can see of a copy.
type CopyState struct {
	ID      string
	Unsaved bool
}

// Copies returns the copies that have a record.
func (d *Disk) Copies() []CopyState {
	d.mu.Lock()
	defer d.mu.Unlock()
	var copies []CopyState
	for _, dir := range d.byName {
		if dir.record.Exists() {
			copies = append(copies, CopyState{ID: dir.record.ID, Unsaved: dir.unsaved})
		}
	}
	return copies
}

// inMount calls use with the directory of a mounted copy, and with mu held.
func (d *Disk) inMount(copyID string, use func(*directory) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dir := range d.byName {
		if dir.record.ID == copyID && dir.mounted {
			return use(dir)
		}
	}
	return overlay.ErrNoCopy
}

// Create implements Tenant.
func (d *Disk) Create(copyID, name string) (closeFile func(), err error) {
	err = d.inMount(copyID, func(dir *directory) error {
		if dir.readOnly {
			return unix.EROFS
		}
		if err := os.WriteFile(filepath.Join(dir.upper(), name), []byte(name), 0o600); err != nil {
			return err
		}
		dir.writers++
		closeFile = func() {
			d.mu.Lock()
			defer d.mu.Unlock()
			dir.writers--
		}
		return nil
	})
	return closeFile, err
}

// Delete removes a file of a mounted copy.
func (d *Disk) Delete(copyID, name string) error {
	return d.inMount(copyID, func(dir *directory) error {
		if dir.readOnly {
			return unix.EROFS
		}
		return os.Remove(filepath.Join(dir.upper(), name))
	})
}

// List implements Tenant.
func (d *Disk) List(copyID string) (names []string, err error) {
	err = d.inMount(copyID, func(dir *directory) (err error) {
		names, err = ListNames(dir.upper())
		return err
	})
	return names, err
}

// ListNames returns the sorted names in a directory.
func ListNames(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names, err
}

// agent implements workspace.Disk. Its locks end with it.
type agent struct {
	disk  *Disk
	step  Step
	locks map[string]*semaphore.Weighted // by name; Disk.mu guards the map
}

// copyLocked returns the copy with this name, which need not exist. It requires Disk.mu.
func (a *agent) copyLocked(name string) *fakeCopy {
	if a.disk.byName[name] == nil {
		a.disk.byName[name] = &directory{path: filepath.Join(a.disk.dir, name)}
	}
	if a.locks[name] == nil {
		a.locks[name] = semaphore.NewWeighted(1)
	}
	return &fakeCopy{agent: a, dir: a.disk.byName[name], lock: a.locks[name]}
}

func (a *agent) Workspaces() []workspace.Copy {
	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	var copies []workspace.Copy
	for name, dir := range a.disk.byName {
		if dir.record.IsWorkspace() {
			copies = append(copies, a.copyLocked(name))
		}
	}
	return copies
}

func (a *agent) Acquire(ctx context.Context, r overlay.Request) (workspace.Copy, error) {
	a.disk.mu.Lock()
	c := a.copyLocked(r.Name())
	a.disk.mu.Unlock()
	if err := c.Lock(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

func (a *agent) KeptImages() []overlay.KeptImage {
	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	return slices.Clone(a.disk.kept)
}

func (a *agent) EvictImage(id string) {
	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	a.disk.kept = slices.DeleteFunc(a.disk.kept, func(image overlay.KeptImage) bool { return image.ID == id })
}

func (d *Disk) keptPath(id string) string { return filepath.Join(d.dir, "kept-"+id) }

// takeImageLocked moves a kept image to dir, and returns its version, or "" if there is no suitable one. It requires mu.
func (d *Disk) takeImageLocked(dir *directory, rec overlay.Record) (version string, _ error) {
	i := slices.IndexFunc(d.kept, func(image overlay.KeptImage) bool { return image.Fits(rec) })
	if i < 0 {
		return "", nil
	}
	image := d.kept[i]
	d.kept = slices.Delete(d.kept, i, i+1)
	if err := os.Rename(d.keptPath(image.ID), dir.image()); err != nil {
		return "", fmt.Errorf("taking a kept image: %w", err)
	}
	return image.Version, nil
}

// errUnlocked is a bug in the code under test.
var errUnlocked = errors.New("the call requires the copy's lock")
