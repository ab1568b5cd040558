package agent

import (
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// MakeWith has another maker make what grants of a delivery mount.
func (a *Agent) MakeWith(d grant.Delivery, m delivery.Mounter) {
	w := a.ways[d]
	w.Mounter = m
	a.ways[d] = w
}
