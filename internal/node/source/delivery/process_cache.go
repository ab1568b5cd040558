package delivery

import (
	"crypto/rand"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// The supervisor keeps the cache of a process with ProcessSpec.KeepCache until the exited process is
// forgotten there, which the agent does once its mount is replaced or released. So the cache also
// outlasts replacements that fail to start.

// processCache is the cache directory of a new process.
type processCache struct {
	name string // "" for none
	// uid owns an inherited cache, and is 0 for a new one. The process must run as that user, because
	// the supervisor cannot chown.
	uid int
}

// cacheFor returns the cache that the process of g.Dead has kept, or else a new one. The agent replaces
// a dead mount only by one of the same Pod, target and plan.Identity.
func (d *Process) cacheFor(g Grant, children []supervisor.Child) processCache {
	if g.Dead != nil {
		if c, ok := d.findKeptCache(children, mountKey(g.Pod.UID, g.Target()), g.Dead.Dev); ok {
			return processCache{name: c.KeptCache, uid: c.UID}
		}
	}
	return processCache{name: strings.ToLower(rand.Text())}
}

// findKeptCache returns the process of a mount, if it has exited and kept its cache.
func (d *Process) findKeptCache(children []supervisor.Child, key string, dev mnt.Dev) (supervisor.Child, bool) {
	for _, c := range slices.Backward(children) { // an older one may have had the same device number
		if c.Use == key && d.servesDevice(c, dev) {
			return c, c.Exit != nil && c.KeptCache != ""
		}
	}
	return supervisor.Child{}, false
}

// adoptCache registers the exited process of a mount if it has kept its cache, which Resync would
// otherwise release.
func (d *Process) adoptCache(a Attachment, children []supervisor.Child) {
	c, ok := d.findKeptCache(children, a.Key(), a.Record.Dev)
	if !ok {
		return
	}
	p := d.findOrRegister([]Attachment{a}, c, supervisor.Info{})
	d.recordWarning(p, c)
	d.mu.Lock()
	defer d.mu.Unlock()
	if !p.adopted {
		dataLoss := d.explainExit(p.kind, *c.Exit).DataLoss
		p.adopted = true
		p.keepsCache = true
		p.exit = &ExitResult{Err: unwatchedExit(), DataLoss: dataLoss}
		close(p.exited)
	}
}

// releaseCache releases the kept cache of a process that has exited and is no longer registered.
func (d *Process) releaseCache(p *process) {
	d.mu.Lock()
	id, keepsCache := p.childID, p.keepsCache
	d.mu.Unlock()
	if keepsCache {
		d.forgetChild(id)
	}
}
