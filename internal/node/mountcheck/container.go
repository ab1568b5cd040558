package mountcheck

import (
	"errors"
	"fmt"
	"path"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/plan"
)

// ErrUnknown says that no proof is possible now: no container that mounts the
// volume is running, or its processes cannot be seen. It is neither a yes nor
// a no.
var ErrUnknown = errors.New("no container's view of the mounts can be read yet")

// MountReader reads mount tables of processes. *procs.Finder is one.
type MountReader interface {
	Mounts(p procs.Process) ([]mnt.Mount, error)
}

// View is the mount table that one running container has.
type View struct {
	Use    plan.VolumeMount
	Mounts []mnt.Mount
	Gofer  bool // it is a container of gVisor
}

// ReadViews reads the view of every running container among uses, in which a process
// among ps is found. ErrUnknown when there is none at all; a container that has
// just ended is left out.
func ReadViews(views MountReader, uses []plan.VolumeMount, ps []procs.Process) ([]View, error) {
	var out []View
	for _, u := range uses {
		if u.ContainerID == "" {
			continue
		}
		v, err := containerView(views, u, ps)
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

// containerView reads the table of the container's oldest process that is still there:
// its init, before anything that the tenant started with a table of its own.
func containerView(views MountReader, u plan.VolumeMount, ps []procs.Process) (View, error) {
	for _, p := range ps {
		if p.Container != u.ContainerID {
			continue
		}
		mounts, err := views.Mounts(p)
		if errors.Is(err, procs.ErrExited) {
			continue
		}
		return View{Use: u, Mounts: mounts, Gofer: p.Gofer}, err
	}
	return View{}, fmt.Errorf("container %s: %w", u.ContainerID, procs.ErrExited)
}

// HasMount tells whether the container has the mount that rec records at target,
// with the flags it was made with.
func (v View) HasMount(target string, rec mnt.Record) bool {
	point := path.Join(v.Use.Path, target)
	for _, m := range v.Mounts {
		if m.Point == point && rec.Matches(m) {
			return true
		}
	}
	return false
}
