// Package diskusage measures directories whose content is controlled by tenants.
//
// It runs under the agent's memory limit, so it keeps no state per file: at most workers × maxDepth
// directories are open, each with one buffer. For the same reason it does not remember hard links.
// Each of a file's n links counts as 1/n of it.
package diskusage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

const (
	// workers is how many directories are read at once. On NFS, most of the time is spent waiting.
	workers = 16
	// maxDepth limits the buffers of all workers to 32 MiB: package os has 8 KiB for each open directory.
	maxDepth = 256
	// maxEntries limits the entries of all parent directories, whose names are kept in memory.
	maxEntries = 100_000
	// blockSize is the unit of st_blocks; see stat(2).
	blockSize = 512
)

// Scan measures each subdirectory of some parent directories.
type Scan struct {
	// Claim is the path of the directory that contains the parents.
	Claim string
	// Parents are relative to Claim. "." is Claim itself.
	Parents []string
	// IgnoreMissing skips the parents that do not exist.
	IgnoreMissing bool

	slots chan struct{} // one element for each running worker

	mu       sync.Mutex // guards progress and the fields of every folder
	progress nodeview.UsageUpdate
}

// folder accumulates the usage of one subdirectory of a parent.
type folder struct {
	workers      sync.WaitGroup
	bytes, files float64
	unreadable   int
	err          error // the first one
}

// Progress returns the progress so far. It may be called while Run blocks on the storage.
func (s *Scan) Progress() nodeview.UsageUpdate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.progress
}

// Run calls report concurrently with each result. It blocks for as long as the storage does, and
// cannot be canceled: run it in a process that can exit.
func (s *Scan) Run(report func(nodeview.FolderUsage)) error {
	claim, err := beneath.OpenRoot(s.Claim)
	if err != nil {
		return err
	}
	defer claim.Close()
	sources, err := s.list(claim)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.progress.Total = len(sources)
	s.mu.Unlock()
	s.slots = make(chan struct{}, workers)
	var all sync.WaitGroup
	for _, source := range sources {
		s.slots <- struct{}{}
		all.Go(func() {
			defer func() { <-s.slots }()
			if usage, isDir := s.measure(claim, source); isDir {
				report(usage)
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.progress.Done++
		})
	}
	all.Wait()
	return nil
}

// list returns the paths of the entries of all parents.
func (s *Scan) list(claim *beneath.Dir) (sources []string, err error) {
	for _, parent := range s.Parents {
		names, err := readNames(claim, parent, maxEntries+1-len(sources))
		if s.IgnoreMissing && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR)) {
			continue
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		for _, name := range names {
			sources = append(sources, path.Join(parent, name))
		}
		if len(sources) > maxEntries {
			return nil, fmt.Errorf("more than %d entries in the directories up to %q", maxEntries, parent)
		}
	}
	return sources, nil
}

func readNames(claim *beneath.Dir, parent string, limit int) ([]string, error) {
	if parent == "." {
		return claim.ReadDirNames(limit)
	}
	dir, err := claim.Open(parent)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return dir.ReadDirNames(limit)
}

// measure returns the usage of source, or false if it is not a directory. Like the source of a
// grant it may be a mount point, as with one ZFS dataset per user.
func (s *Scan) measure(claim *beneath.Dir, source string) (usage nodeview.FolderUsage, isDir bool) {
	var f folder
	dir, err := claim.Open(source)
	switch {
	case errors.Is(err, beneath.ErrEscapes), errors.Is(err, unix.ENOTDIR), errors.Is(err, fs.ErrNotExist):
		return usage, false
	case err != nil:
		s.fail(&f, err)
	default:
		s.visit(&f, dir.Fd(), ".", 0)
		dir.Close()
		f.workers.Wait()
	}
	usage = nodeview.FolderUsage{Source: source, Bytes: int64(math.Round(f.bytes)), Files: int64(math.Round(f.files)), Unreadable: f.unreadable}
	if f.err != nil {
		usage.Error = f.err.Error()
	}
	return usage, true
}

// visit adds the entry name of the directory parent to f, with everything in it.
func (s *Scan) visit(f *folder, parent int, name string, depth int) {
	var st unix.Stat_t
	if err := beneath.IgnoringEINTR(func() error { return unix.Fstatat(parent, name, &st, unix.AT_SYMLINK_NOFOLLOW) }); err != nil {
		s.fail(f, err)
		return
	}
	s.add(f, &st, depth)
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return
	}
	if depth >= maxDepth {
		s.fail(f, fmt.Errorf("directories are nested more than %d deep", maxDepth))
		return
	}
	var fd int
	err := beneath.IgnoringEINTR(func() (err error) {
		// The flags hold even if the entry has been replaced since the stat.
		fd, err = unix.Openat2(parent, name, &unix.OpenHow{
			Flags:   unix.O_RDONLY | unix.O_DIRECTORY | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
		})
		return err
	})
	if err != nil {
		s.fail(f, err)
		return
	}
	select {
	case s.slots <- struct{}{}: // a worker is idle, so one large folder can use them all
		f.workers.Go(func() {
			defer func() { <-s.slots }()
			s.readDir(f, fd, depth)
		})
	default:
		s.readDir(f, fd, depth)
	}
}

// readDir visits the entries of the directory fd, and closes it.
func (s *Scan) readDir(f *folder, fd, depth int) {
	dir := os.NewFile(uintptr(fd), "")
	defer dir.Close()
	names, err := dir.Readdirnames(1)
	for ; err == nil; names, err = dir.Readdirnames(1) {
		s.visit(f, fd, names[0], depth+1)
	}
	if !errors.Is(err, io.EOF) {
		s.fail(f, err)
	}
}

func (s *Scan) add(f *folder, st *unix.Stat_t, depth int) {
	share := 1.0
	if st.Mode&unix.S_IFMT != unix.S_IFDIR && st.Nlink > 1 {
		share /= float64(st.Nlink)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f.bytes += share * blockSize * float64(st.Blocks)
	if depth > 0 {
		f.files += share
		s.progress.Files++
	}
}

// fail records that an entry could not be read. It ignores entries that were deleted or replaced
// during the scan, and mount points (EXDEV), such as a server's snapshot directory.
func (s *Scan) fail(f *folder, err error) {
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		if errno == unix.ENOENT || errno == unix.ENOTDIR || errno == unix.ELOOP || errno == unix.EXDEV {
			return
		}
		err = errno
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.unreadable++; f.err == nil {
		f.err = err
	}
}
