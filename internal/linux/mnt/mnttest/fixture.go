package mnttest

import (
	"errors"
	"os"
	"path"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Fixture is the node on which RunConformance tests a mount table. Its methods fail the test on
// error.
type Fixture interface {
	// Table returns the table under test.
	Table() mnt.Table
	// Root returns an empty directory in which to create trees.
	Root() string
	// Volume returns the Pod's volume: a directory with kubelet's tmpfs mounted on it.
	Volume() string
	// Claim returns the path of a filesystem with directories to grant.
	Claim() string
	// Mount mounts a new filesystem on point, as another process on the node would. All mounts on
	// the node are shared, as under systemd.
	Mount(t *testing.T, point string)
	// MakePrivate removes the mount at point from its peer group.
	MakePrivate(t *testing.T, point string)
	// Container starts a container of the Pod with the volume at MountPath.
	Container(t *testing.T) Container
}

// Container is a running container of a Fixture's Pod.
type Container interface {
	// Mounts returns the container's mount table.
	Mounts(t *testing.T) []mnt.Mount
	// Hold keeps a file or directory open in the mount at target, a path relative to the volume,
	// until release is called.
	Hold(t *testing.T, target string) (release func())
}

const (
	treeName  = "pod"
	sourceDir = "home/alice"
	// rw are the flags of a grant that requests no additional restrictions.
	rw = grantFlags
)

// pod is the starting state of every case: the fixture's Pod with an empty tree.
type pod struct {
	Fixture
	table  mnt.Table
	pods   *beneath.Dir
	tree   *beneath.Dir
	claim  *beneath.Dir
	record mnt.Record // of the tree
}

func newPod(t *testing.T, b Fixture) *pod {
	t.Helper()
	p := &pod{Fixture: b, table: b.Table()}
	p.pods = openRoot(t, b.Root())
	p.claim = openRoot(t, b.Claim())
	noErr(t, p.pods.Mkdir(treeName, 0o755))
	on, err := p.pods.OpenTarget(treeName)
	noErr(t, err)
	p.record, err = p.table.NewTree(on)
	on.Close()
	noErr(t, err)
	p.tree, err = p.pods.Open(treeName)
	noErr(t, err)
	t.Cleanup(p.tree.Close)
	return p
}

func openRoot(t *testing.T, at string) *beneath.Dir {
	t.Helper()
	d, err := beneath.OpenRoot(at)
	noErr(t, err)
	t.Cleanup(d.Close)
	return d
}

// source creates a directory in the claim and returns its full path.
func (p *pod) source(t *testing.T, rel string) string {
	t.Helper()
	full := path.Join(p.Claim(), rel)
	noErr(t, os.MkdirAll(full, 0o755))
	return full
}

// Bind attaches a clone of source on target.
func Bind(table mnt.Table, source, target *beneath.Dir, flags mnt.Flags) (mnt.Record, error) {
	m, err := table.Clone(source, flags)
	if err != nil {
		return mnt.Record{}, err
	}
	defer m.Close()
	return table.Attach(m, target)
}

func (p *pod) publish(t *testing.T) mnt.Record {
	t.Helper()
	v := openRoot(t, p.Volume())
	defer v.Close()
	rec, err := p.table.Publish(p.tree, v)
	noErr(t, err)
	return rec
}

// grant creates the directory rel in the claim and bind-mounts it at target.
func (p *pod) grant(t *testing.T, rel, target string, flags mnt.Flags) mnt.Record {
	t.Helper()
	p.source(t, rel)
	rec, err := p.tryGrant(t, rel, target, flags)
	noErr(t, err)
	return rec
}

func (p *pod) tryGrant(t *testing.T, rel, target string, flags mnt.Flags) (mnt.Record, error) {
	t.Helper()
	noErr(t, p.tree.Mkdir(target, 0o755))
	src, err := p.claim.Open(rel)
	noErr(t, err)
	defer src.Close()
	on, err := p.tree.OpenTarget(target)
	if err != nil {
		return mnt.Record{}, err
	}
	defer on.Close()
	return Bind(p.table, src, on, flags)
}

// unpublish unmounts the topmost mount on the volume.
func (p *pod) unpublish(t *testing.T, lazy bool) error {
	t.Helper()
	parent := openRoot(t, path.Dir(p.Volume()))
	defer parent.Close()
	return p.table.Unmount(parent, path.Base(p.Volume()), lazy)
}

func (p *pod) inTree(target string) string   { return path.Join(p.Root(), treeName, target) }
func (p *pod) inVolume(target string) string { return path.Join(p.Volume(), target) }
func (p *pod) inside(target string) string   { return path.Join(MountPath, target) }

func (p *pod) list(t *testing.T) []mnt.Mount {
	t.Helper()
	mounts, err := p.table.List()
	noErr(t, err)
	return mounts
}

// at returns the mounts attached at point, oldest first.
func at(mounts []mnt.Mount, point string) []mnt.Mount {
	var found []mnt.Mount
	for _, m := range mounts {
		if m.Point == point {
			found = append(found, m)
		}
	}
	return found
}

// one returns the mount at point, and fails the test unless there is exactly one.
func one(t *testing.T, mounts []mnt.Mount, point string) mnt.Mount {
	t.Helper()
	found := at(mounts, point)
	if len(found) != 1 {
		t.Fatalf("%d mounts at %s, want 1: %+v", len(found), point, found)
	}
	return found[0]
}

// checkCounts checks the number of mounts at target in the tree, in the volume as seen from the
// node, and in the container.
func (p *pod) checkCounts(t *testing.T, c Container, target string, inTree, inVolume, inside int) {
	t.Helper()
	mounts := p.list(t)
	got := [3]int{
		len(at(mounts, p.inTree(target))),
		len(at(mounts, p.inVolume(target))),
		len(at(c.Mounts(t), p.inside(target))),
	}
	if want := [3]int{inTree, inVolume, inside}; got != want {
		t.Fatalf("mounts at %q in tree, volume, container: %v, want %v", target, got, want)
	}
}

func noErr(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func isErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("error %v, want %v", err, want)
	}
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: %v, want %v", what, got, want)
	}
}
