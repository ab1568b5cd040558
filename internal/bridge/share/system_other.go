//go:build !linux

package share

import (
	"errors"
	"io"
	"os"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// watcher is for systems that tell what changes in a folder. Elsewhere every question is
// asked of the disk.
type watcher struct{}

var errOverflow = errors.New("changes were lost")

func newWatcher() (*watcher, error)                             { return nil, errors.ErrUnsupported }
func (*watcher) add(*os.File, *watchedDir) (bool, error)        { return false, errors.ErrUnsupported }
func (*watcher) remove(*watchedDir)                             {}
func (*watcher) next() (map[*watchedDir]map[string]bool, error) { return nil, errors.ErrUnsupported }
func (*watcher) close()                                         {}
func allocate(_ *os.File, _, _ int64, _ bool) error             { return errors.ErrUnsupported }
func flush(f *os.File) error                                    { return f.Sync() }

// lookIn is look for a name in a folder that is open.
func lstatAt(root *os.Root, _ *os.File, name string) (wire.Attributes, error) {
	return lstat(root, name)
}

// appendTo writes at the end as it is now. A program on this computer that appends in the
// same moment may write there too.
func appendTo(f *os.File, data []byte) error {
	end, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		_, err = f.WriteAt(data, end)
	}
	return err
}

// pathOf does not know where an open file is: who moves it out of the folder has to wait until
// it is closed.
func pathOf(*os.Root, *os.File) (at string, isInside bool) { return ".", true }

// moment is a time in nanoseconds since 1970, also where that is [wire.Now].
func resolveTime(when int64) int64 {
	if when == wire.TimeNow {
		return time.Now().UnixNano()
	}
	return when
}
