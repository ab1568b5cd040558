package relay

import (
	"fmt"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// Limits are how much a relay takes on; 0 is any number. A person is the owner of a bridge.
type Limits struct {
	Bridges, BridgesPerOwner         int // in all, and of one person
	Connections, ConnectionsPerOwner int
}

// maxConnectionsPerBridge is how many connections one bridge may have.
const maxConnectionsPerBridge = 64

// ownerLimitError is what somebody is told who goes beyond a limit of their own.
func ownerLimitError(limit int, text string) *conn.RefusedError {
	return &conn.RefusedError{Status: conn.StatusRefused, Reason: fmt.Sprintf(text, limit)}
}

// relayLimitError is the same for a limit of all. It passes: the ends of a bridge come again by
// themselves.
func relayLimitError(limit int, text string) *conn.RefusedError {
	return &conn.RefusedError{Status: websocket.StatusTryAgainLater, Reason: fmt.Sprintf(text, limit)}
}

func reached(n, limit int) bool { return limit > 0 && n >= limit }

// checkBridge says why there may not be one more bridge; nil: there may.
func (l Limits) checkBridge(all map[string]admin.Bridge, owner string) *conn.RefusedError {
	own := 0
	for _, b := range all {
		if b.Owner == owner {
			own++
		}
	}
	switch {
	case reached(own, l.BridgesPerOwner):
		return ownerLimitError(l.BridgesPerOwner, "one person may have %d bridges: revoke one, or raise --max-bridges-per-person of the relay")
	case reached(len(all), l.Bridges):
		return relayLimitError(l.Bridges, "the relay may have %d bridges: try again later, or raise its --max-bridges")
	}
	return nil
}

// checkConnection says why a bridge may not have one more connection; nil: it may.
func (l Limits) checkConnection(all map[string]map[*endpoint]bool, b admin.Bridge) *conn.RefusedError {
	total, own := 0, 0
	for _, endpoints := range all {
		total += len(endpoints)
		for e := range endpoints {
			if e.owner == b.Owner {
				own++
			}
		}
	}
	switch {
	case len(all[b.UID]) >= maxConnectionsPerBridge:
		return ownerLimitError(maxConnectionsPerBridge, "one bridge may have %d connections: unmount the folder where nobody needs it")
	case reached(own, l.ConnectionsPerOwner):
		return ownerLimitError(l.ConnectionsPerOwner, "one person may have %d connections: end one, or raise --max-connections-per-person of the relay")
	case reached(total, l.Connections):
		return relayLimitError(l.Connections, "the relay may have %d connections: try again later, or raise its --max-connections")
	}
	return nil
}
