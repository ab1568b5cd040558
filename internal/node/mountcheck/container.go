package mountcheck

import (
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/plan"
)

// ErrUnknown means that the mounts cannot be verified yet: no container that mounts the volume is
// running, or its processes are not visible.
var ErrUnknown = errors.New("no container's mount table can be read yet")

// MountReader reads the mount tables of processes. *procs.Finder implements it.
type MountReader interface {
	Mounts(p procs.Process) ([]mnt.Mount, error)
}

// View is the mount table of one running container.
type View struct {
	Use     plan.VolumeMount // the container, and where it mounts the Pod's volume
	Mounts  []mnt.Mount
	Process procs.Process // whose table it is
}

// ReadViews returns the view of each running container in uses that has a process in ps. It skips
// containers that have just exited, and returns ErrUnknown if none is left.
func ReadViews(reader MountReader, uses []plan.VolumeMount, ps []procs.Process) ([]View, error) {
	var out []View
	for _, u := range uses {
		if u.ContainerID == "" {
			continue
		}
		v, err := containerView(reader, u, ps)
		switch {
		case errors.Is(err, procs.ErrExited):
			continue
		case err != nil:
			return nil, err
		}
		out = append(out, v)
	}
	if len(out) == 0 {
		return nil, ErrUnknown
	}
	return out, nil
}

// containerView reads the mount table of the container's oldest live process. That is normally its
// init; processes that the tenant started later may have their own mount namespace.
func containerView(reader MountReader, u plan.VolumeMount, ps []procs.Process) (View, error) {
	for _, p := range ps {
		if p.Container != u.ContainerID {
			continue
		}
		mounts, err := reader.Mounts(p)
		if errors.Is(err, procs.ErrExited) {
			continue
		}
		return View{Use: u, Mounts: mounts, Process: p}, err
	}
	return View{}, fmt.Errorf("container %s: %w", u.ContainerID, procs.ErrExited)
}

// HasMount reports whether the container has the mount that rec describes at target, with the
// recorded flags, and with no other mount on top of it.
func (v View) HasMount(target string, rec mnt.Record) bool {
	found, covered := v.find(target, rec)
	return found && !covered
}

// IsCovered reports whether the container has the mount, but another one on top of it.
func (v View) IsCovered(target string, rec mnt.Record) bool {
	_, covered := v.find(target, rec)
	return covered
}

// find looks for the mount at target. covered is true if it is found only beneath other mounts.
func (v View) find(target string, rec mnt.Record) (found, covered bool) {
	point := path.Join(v.Use.Path, target)
	for _, m := range v.Mounts {
		if m.Point != point || !rec.Matches(m) {
			continue
		}
		isOnTop := func(other mnt.Mount) bool { return other.Parent == m.ID && other.ID != m.ID && other.Point == point }
		if !slices.ContainsFunc(v.Mounts, isOnTop) {
			return true, false
		}
		found = true
	}
	return found, found
}
