package delivery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Sharer is implemented by a Runner whose process can serve several read-only mounts. Runner.Resume is called
// for each further one. See docs/design/filesystems.md#shared-daemons.
type Sharer interface {
	// ShareKey identifies the options of a grant's process and the origin of its credential. It is "" if they are invalid.
	ShareKey(m plan.Mount, c Credential) string
	// Uses reports whether the process with this ResumeData currently uses exactly the credential c.
	Uses(ctx context.Context, resumeData []byte, c Credential) bool
}

// mountShared clones the mount of an identical grant, or else starts a process that later grants can share.
func (d *Process) mountShared(ctx context.Context, sharer Sharer, g Grant) (Mount, error) {
	options := sharer.ShareKey(g.ShiftOwner(g.IDs.UID, g.IDs.GID), g.Credential)
	key := fmt.Sprintf("%s %s %s", g.Pod.Namespace, g.Flags(), options)
	unlock := d.lockShare(ctx, key)
	d.mu.Lock()
	candidates := maps.Clone(d.processes)
	d.mu.Unlock()
	for _, p := range candidates {
		if p.shareKey != key || d.Health(p.dev) != nil {
			continue
		}
		if !sharer.Uses(ctx, p.resumeData, g.Credential) {
			continue
		}
		m, err := d.join(ctx, p, g)
		if err == nil {
			unlock()
			return m, nil
		}
		d.Log.Info("cannot share a filesystem's process", "use", p.key, "pod", g.Pod, "error", err)
	}
	m, err := d.mountNew(ctx, g, key)
	if err != nil {
		unlock()
		return m, err
	}
	// The lock is held until the attach, because only an attached mount can be cloned before Linux 6.15.
	done := m.Done
	m.Done = func(attached bool) {
		done(attached)
		unlock()
	}
	return m, nil
}

// lockShare makes simultaneous grants wait for the first one's process. It gives up after startTimeout, so that a
// stuck Pod costs the others only the sharing.
func (d *Process) lockShare(ctx context.Context, key string) (unlock func()) {
	unlocked := make(chan struct{})
	expired := time.After(startTimeout)
	for {
		other, locked := d.shareLocks.LoadOrStore(key, unlocked)
		if !locked {
			return func() {
				d.shareLocks.Delete(key)
				close(unlocked)
			}
		}
		select {
		case <-other.(chan struct{}):
			continue
		case <-expired:
		case <-ctx.Done():
		}
		return func() {}
	}
}

// join returns a clone of one of p's mounts, and adds it to them.
func (d *Process) join(ctx context.Context, p *process, g Grant) (Mount, error) {
	m := newProcessMount(g.Pod.UID, g.Target())
	original := d.addMount(p, m)
	if original == nil {
		return Mount{}, mnt.ErrNotMounted
	}
	done := d.doneFunc(p, m, g)
	clone, err := d.host.Clone(ctx, original.podUID, original.target, g.Flags())
	if err != nil {
		done(false)
		return Mount{}, err
	}
	if err := d.activateClone(ctx, p, original, clone, g); err != nil {
		done(false)
		clone.Close()
		return Mount{}, err
	}
	return Mount{Detached: clone, Done: done}, nil
}

// addMount adds m to the mounts of p, and returns an attached one that can be cloned. It returns nil, and
// adds nothing, if there is none, if p has been released, or if it has a mount at m's target already.
func (d *Process) addMount(p *process, m *processMount) (original *processMount) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.processes[p.dev] != p || p.mounts[m.key()] != nil {
		return nil
	}
	for _, other := range p.mounts {
		if other.attached {
			p.mounts[m.key()] = m
			return other
		}
	}
	return nil
}

// activateClone verifies that a clone of original shows p's filesystem and works, and serves its Secret.
func (d *Process) activateClone(ctx context.Context, p *process, original *processMount, clone mnt.Detached, g Grant) error {
	root, err := mnt.StatRoot(d.Table, clone)
	if err != nil {
		return errors.Join(mnt.ErrNotMounted, err)
	}
	// If the original was released, its target may have another grant by now, with a reused device number.
	d.mu.Lock()
	released := p.mounts[original.key()] != original
	d.mu.Unlock()
	if released || root.Dev != p.dev {
		return mnt.ErrNotMounted
	}
	if err := d.resume(ctx, p, mountKey(g.Pod.UID, g.Target()), g.Credential.Ref); err != nil {
		return err
	}
	return d.awaitFirstResponse(ctx, clone, p)
}
