//go:build !linux

package share

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// watcher is a stub: change notifications are implemented only on Linux. Elsewhere directories
// are polled.
type watcher struct{}

var errOverflow = errors.New("change events were lost")

func newWatcher(*semaphore.Weighted) (*watcher, error) { return nil, errors.ErrUnsupported }

func (*watcher) add(*os.File, *watchedDir) (bool, error)        { return false, errors.ErrUnsupported }
func (*watcher) remove(*watchedDir)                             {}
func (*watcher) next() (map[*watchedDir]map[string]bool, error) { return nil, errors.ErrUnsupported }
func (*watcher) close()                                         {}
func allocate(_ *os.File, _, _ int64) error                     { return errors.ErrUnsupported }
func flush(f *os.File) error                                    { return fsync(f) }

// lstatAt returns the attributes of a name in an open directory, without following symlinks.
func lstatAt(root *os.Root, _ *os.File, name string) (wire.Attributes, error) {
	return lstat(root, name)
}

// pathOf cannot locate an open file on this platform. A file that is moved out of the folder stays
// accessible until the mount closes it.
func pathOf(*os.Root, *os.File) (at string, isInside bool) { return ".", true }

// resolveTime returns a wire time in Unix nanoseconds, replacing [wire.TimeNow] with the current
// time.
func resolveTime(when int64) int64 {
	if when == wire.TimeNow {
		return time.Now().UnixNano()
	}
	return when
}
