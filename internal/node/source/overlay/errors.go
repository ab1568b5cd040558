package overlay

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
)

// ErrNoView means that the Pod has no mounted view at the target.
var ErrNoView = errors.New("the target has no copy-on-write mount")

// ErrDamaged marks the refusal of a snapshot that will not get better with a retry.
var ErrDamaged = errors.New("the snapshot is damaged")

// refuse returns an error whose code and message go into the Pod's status unchanged.
func refuse(code grant.Code, format string, args ...any) error {
	return &grant.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// explainDiskFull replaces an error that means that the node's disk is full by its refusal.
func explainDiskFull(err error) error {
	if full, ok := errors.AsType[*diskspace.FullError](err); ok {
		return refuse(grant.CodeNoSpace, "%v", full)
	}
	if _, refused := errors.AsType[*grant.Refusal](err); !refused && isFull(err) {
		return refuse(grant.CodeNoSpace, "the node's disk is full: free space on the node, or use a Pod on another one")
	}
	return err
}
