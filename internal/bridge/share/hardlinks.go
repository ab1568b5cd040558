package share

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// maxLinkedFiles limits the memory that mounts can occupy by creating hard links.
const maxLinkedFiles = 200_000

// linkTable records which hard links mounts made. Any other link may be outside the folder, as in
// the caches of uv and pnpm, so its file must not be changed in place. Links are added and removed
// with Folder.renameMu write-locked.
type linkTable struct {
	// mu guards the maps. It is held while a link count changes, so that they match the count.
	mu sync.Mutex
	// own has the link counts of the files whose additional links were all made by mounts.
	own map[wire.FileID]uint64
	// escaped has the files that lost a name while they had other links. Their last link may be
	// outside the folder, while a mount still has them open.
	escaped map[wire.FileID]bool
}

// isPrivate reports whether all links of a file are known to be in the folder. The caller holds mu.
func (t *linkTable) isPrivate(attr wire.Attributes) bool {
	return attr.Type == wire.TypeDir || attr.Links <= 1 || t.own[attr.ID] == attr.Links
}

func (f *Folder) refuseLinked(local string) error {
	return f.refuse("refused to change %.200q, which has hard links that may be outside the folder; "+
		"in the sandbox, replace it with a copy first: cp -p FILE FILE.new && mv FILE.new FILE", local)
}

// checkLinks returns EACCES if the file that was found at a path must not be changed in place. The
// caller holds renameMu.
func (f *Folder) checkLinks(local string, attr wire.Attributes) error {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	if !f.links.isPrivate(attr) {
		return f.refuseLinked(local)
	}
	delete(f.links.escaped, attr.ID) // the last link is in the folder
	return nil
}

// checkOpenLinks is checkLinks for an open file, which may have gained or lost links since open.
func (f *Folder) checkOpenLinks(file *os.File) error {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	attr, err := fstat(file)
	if err == nil && attr.Links > 0 && (!f.links.isPrivate(attr) || f.links.escaped[attr.ID]) {
		return f.refuseLinked(file.Name())
	}
	return err
}

// writableFile returns an open file whose content may be changed.
func (s *session) writableFile(handle uint64) (*os.File, error) {
	file, err := s.file(handle)
	if err != nil {
		return nil, err
	}
	return file, s.folder.checkOpenLinks(file)
}

// isFreshening reports whether a request only marks a Git object as recently used. Git does so
// instead of writing an object that exists, and a local clone links its objects.
func isFreshening(local string, req *wire.Request) bool {
	return req.Mask&^wire.AttrAtime == wire.AttrMtime && req.Mtime == wire.TimeNow && strings.Contains(filepath.ToSlash(local), ".git/objects/")
}

// addLink creates a hard link to the file with these attributes.
func (f *Folder) addLink(from, to string, attr wire.Attributes) error {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	if len(f.links.own) >= maxLinkedFiles {
		return syscall.EMLINK
	}
	err := f.root.Link(from, to)
	if err == nil && f.links.isPrivate(attr) {
		if f.links.own == nil {
			f.links.own = map[wire.FileID]uint64{}
		}
		f.links.own[attr.ID] = attr.Links + 1
	}
	return err
}

// dropLink calls drop, which removes or replaces the entry at a path, and records the lost link.
func (f *Folder) dropLink(local string, drop func() error) error {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	attr, statErr := lstat(f.root, local)
	if err := drop(); err != nil || statErr != nil || attr.Type == wire.TypeDir {
		return err
	}
	if attr.Links > 1 {
		if now, err := lstat(f.root, local); err == nil && now.ID == attr.ID {
			return nil // rename(2) does nothing if both names are links to one file
		}
	}
	isPrivate := f.links.isPrivate(attr)
	delete(f.links.own, attr.ID)
	delete(f.links.escaped, attr.ID)
	switch {
	case !isPrivate:
		if f.links.escaped == nil {
			f.links.escaped = map[wire.FileID]bool{}
		}
		f.links.escaped[attr.ID] = true
	case attr.Links > 2:
		f.links.own[attr.ID] = attr.Links - 1
	}
	return nil
}
