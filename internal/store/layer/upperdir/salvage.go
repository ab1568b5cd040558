//go:build linux

package upperdir

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// This file lets a walk continue past the damage of a filesystem (Stack.Salvage).

// omitsCorrupt reports whether the walk continues after an error at or in this key, and reports the omission.
func (d *directory) omitsCorrupt(key string, err error) bool {
	errno, _ := errors.AsType[unix.Errno](err)
	isCorrupt := errno == unix.EBADMSG || errno == unix.EUCLEAN || errno == unix.ESTALE || errno == unix.EIO
	if !d.salvage || !isCorrupt {
		return false
	}
	d.omitted.Report(key, layer.Corrupt)
	return true
}

// readOrOmit returns the latest entry if all of it can be read, and otherwise nil. A tree cannot drop a file that it has
// begun to store.
func (d *directory) readOrOmit(e *format.Entry) (*format.Entry, error) {
	trial := *e
	err := d.load(&trial)
	if err == nil && e.Content != nil {
		err = e.Content(func(int64, []byte) error { return nil })
	}
	if d.omitsCorrupt(e.Key, err) {
		return nil, nil
	}
	return e, err
}
