package relay

import (
	"fmt"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// Limits are how much a relay takes on; 0 is any number. A person is the owner of a bridge.
type Limits struct {
	Bridges, BridgesEach         int // in all, and of one person
	Connections, ConnectionsEach int
}

// mostEnds is how many connections one bridge may have.
const mostEnds = 64

// full is what somebody is told who goes beyond a limit of their own.
func full(most int, text string) *conn.Refused {
	return &conn.Refused{Status: conn.StatusRefused, Reason: fmt.Sprintf(text, most)}
}

// busy is the same for a limit of all. It passes: the ends of a bridge come again by
// themselves.
func busy(most int, text string) *conn.Refused {
	return &conn.Refused{Status: websocket.StatusTryAgainLater, Reason: fmt.Sprintf(text, most)}
}

func reached(n, most int) bool { return most > 0 && n >= most }

// refuseBridge says why there may not be one more bridge; nil: there may.
func (l Limits) refuseBridge(all map[string]admin.Bridge, owner string) *conn.Refused {
	own := 0
	for _, b := range all {
		if b.Owner == owner {
			own++
		}
	}
	switch {
	case reached(own, l.BridgesEach):
		return full(l.BridgesEach, "one person may have %d bridges: revoke one, or raise --max-bridges-per-person of the relay")
	case reached(len(all), l.Bridges):
		return busy(l.Bridges, "the relay may have %d bridges: try again later, or raise its --max-bridges")
	}
	return nil
}

// refuseEnd says why a bridge may not have one more connection; nil: it may.
func (l Limits) refuseEnd(all map[string]map[*end]bool, b admin.Bridge) *conn.Refused {
	every, own := 0, 0
	for _, ends := range all {
		every += len(ends)
		for e := range ends {
			if e.owner == b.Owner {
				own++
			}
		}
	}
	switch {
	case len(all[b.UID]) >= mostEnds:
		return full(mostEnds, "one bridge may have %d connections: unmount the folder where nobody needs it")
	case reached(own, l.ConnectionsEach):
		return full(l.ConnectionsEach, "one person may have %d connections: end one, or raise --max-connections-per-person of the relay")
	case reached(every, l.Connections):
		return busy(l.Connections, "the relay may have %d connections: try again later, or raise its --max-connections")
	}
	return nil
}
