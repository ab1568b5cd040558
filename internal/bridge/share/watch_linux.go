package share

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"
)

// watcher reports changes in directories, using inotify.
type watcher struct {
	inotify *os.File
	quota   *semaphore.Weighted // one for each of dirs

	// mu guards dirs, which is keyed by watch descriptor.
	mu   sync.Mutex
	dirs map[int32]*watchedDir
}

// changeEvents are the events that can invalidate a mount's cache. A write through mmap raises no
// event until IN_CLOSE_WRITE.
const changeEvents = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_MOVED_TO | unix.IN_MODIFY | unix.IN_CLOSE_WRITE |
	unix.IN_ATTRIB | unix.IN_ONLYDIR | unix.IN_EXCL_UNLINK

// localFilesystems are the filesystems that report every change, have no aliases for names, and
// report ENOSPC at write. By contrast, a network filesystem does not report changes by other
// computers and may fail at close, and FAT has short names that it does not list.
var localFilesystems = []int64{
	unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC,
	0x2fc12fc1, // ZFS
	0xca451a4e, // bcachefs
}

func isOnLocalFS(file *os.File) bool {
	var stat unix.Statfs_t
	err := withDescriptor(file, func(fd int) error { return unix.Fstatfs(fd, &stat) })
	return err == nil && slices.Contains(localFilesystems, int64(stat.Type)) //nolint:unconvert // Type is 32 bits on 386
}

func newWatcher(quota *semaphore.Weighted) (*watcher, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("inotify: %w", err)
	}
	return &watcher{inotify: os.NewFile(uintptr(fd), "inotify"), quota: quota, dirs: map[int32]*watchedDir{}}, nil
}

// add watches the open directory dir. kept reports whether the watcher took ownership of watched; it does
// not if the directory is already watched.
func (w *watcher) add(dir *os.File, watched *watchedDir) (kept bool, err error) {
	if !isOnLocalFS(dir) {
		return false, errors.ErrUnsupported
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	wd := -1
	err = withDescriptor(w.inotify, func(fd int) (err error) {
		wd, err = unix.InotifyAddWatch(fd, fmt.Sprintf("/proc/self/fd/%d", dir.Fd()), changeEvents)
		return err
	})
	watched.wd = int32(wd)
	if err != nil || w.dirs[watched.wd] != nil {
		return false, err
	}
	if !w.quota.TryAcquire(1) {
		w.remove(watched)
		return false, errors.ErrUnsupported
	}
	w.dirs[watched.wd] = watched
	return true, nil
}

// remove removes a watch. A later call of next returns the directory with removed set.
func (w *watcher) remove(watched *watchedDir) {
	_ = withDescriptor(w.inotify, func(fd int) error { // fails only if the watch is already removed
		_, err := unix.InotifyRmWatch(fd, uint32(watched.wd))
		return err
	})
}

// errOverflow means that the inotify queue overflowed.
var errOverflow = errors.New("change events were lost")

// next blocks until there are events, and returns the changed names by directory. Names of
// subdirectories end in "/".
func (w *watcher) next() (map[*watchedDir]map[string]bool, error) {
	buffer := make([]byte, 64<<10)
	n, err := w.inotify.Read(buffer)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	changes := map[*watchedDir]map[string]bool{}
	for b := buffer[:n]; len(b) >= unix.SizeofInotifyEvent; {
		// The fields of struct inotify_event are wd, mask, cookie, len and name.
		wd := int32(binary.NativeEndian.Uint32(b))
		mask := binary.NativeEndian.Uint32(b[4:])
		end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(b[12:]))
		name := strings.TrimRight(string(b[unix.SizeofInotifyEvent:end]), "\x00")
		b = b[end:]
		if mask&unix.IN_Q_OVERFLOW != 0 {
			return nil, errOverflow
		}
		watched := w.dirs[wd]
		if watched == nil {
			continue
		}
		if name != "" && mask&unix.IN_ISDIR != 0 {
			name += "/"
		}
		if changes[watched] == nil {
			changes[watched] = map[string]bool{}
		}
		changes[watched][name] = true
		if mask&unix.IN_IGNORED != 0 { // the watch has been removed
			watched.removed = true
			delete(w.dirs, wd)
			w.quota.Release(1)
		}
	}
	return changes, nil
}

func (w *watcher) close() {
	_ = w.inotify.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, watched := range w.dirs {
		watched.close()
	}
	w.quota.Release(int64(len(w.dirs)))
	clear(w.dirs)
}
