package relay

import (
	"maps"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// A client that is killed cannot revoke its bridge. The relay cannot be sure that a client is gone, because a proxy
// closes connections too, and a laptop may sleep for a night. So an abandoned bridge is revoked only when its owner
// needs its place for a new one.

// firstConnectionTimeout is how long a client has to connect after its bridge was created, or the relay has started.
const firstConnectionTimeout = time.Minute

// clientHistory is what the relay has seen of the client of one bridge. It is not persisted.
type clientHistory struct {
	knownSince time.Time // when the bridge was created, or the relay started
	leftAt     time.Time // when a connection last ended; zero if there has been none
	hungUpAt   time.Time // when the client's side last closed one
}

// abandonment returns nil while the client of a bridge without connections may still be expected.
func (h clientHistory) abandonment(now time.Time) *admin.Abandonment {
	if neverConnected := h.leftAt.IsZero(); neverConnected {
		if now.Sub(h.knownSince) < firstConnectionTimeout {
			return nil
		}
		return &admin.Abandonment{Since: h.knownSince}
	}
	// The connections of a process end together, but the relay may close the last one before it sees that.
	hungUp := h.leftAt.Sub(h.hungUpAt) < time.Second
	canResumeSession := now.Sub(h.leftAt) < wire.MaxStallTimeout
	if !hungUp && canResumeSession {
		return nil
	}
	return &admin.Abandonment{Since: h.leftAt, HungUp: hungUp}
}

// expectClient starts the history of a new bridge, and drops those of bridges that have ended.
func (r *Relay) expectClient(bridge string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.clients, func(uid string, _ clientHistory) bool {
		_, exists := r.bridges.get(uid)
		return !exists
	})
	r.clients[bridge] = clientHistory{knownSince: time.Now()}
}

// recordClientLeft notes the end of a client's connection. The caller holds r.mu.
func (r *Relay) recordClientLeft(bridge string, e *endpoint) {
	h := r.clients[bridge]
	h.leftAt = time.Now()
	if e.hungUp {
		h.hungUpAt = h.leftAt
	}
	r.clients[bridge] = h
}

// revokeAbandoned revokes one abandoned bridge of an owner, and reports whether there was one.
func (r *Relay) revokeAbandoned(owner string) (bool, error) {
	var own []admin.State
	for _, b := range r.bridges.list() {
		if b.Owner == owner {
			own = append(own, r.stateOf(b))
		}
	}
	uid, found := admin.FirstAbandoned(own)
	if !found {
		return false, nil
	}
	r.settings.Log.Info("replacing abandoned bridge", "bridge", uid, "owner", owner)
	return true, r.Revoke(uid)
}
