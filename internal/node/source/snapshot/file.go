// Package snapshot moves snapshots between a node and the store. A Taker stores the changes of a copy as a snapshot, and
// Forks unpacks a snapshot as a layer for new copies. docs/adr/0037 gives the reasons for this design.
package snapshot

import (
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
)

// errNotStored means that a snapshot's record has no content yet.
var errNotStored = errors.New("the snapshot is not stored")

// refuse returns an error whose code and message go into the Pod's status unchanged.
func refuse(code grant.Code, format string, args ...any) error {
	return &grant.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}
