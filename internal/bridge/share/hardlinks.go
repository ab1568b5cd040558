package share

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// Limits of a linkTable. Links beyond them are made, but count as foreign.
const (
	maxLinksPerFile   = 100
	maxStagingFiles   = 256
	maxLinkTableBytes = 16 << 20
	linkOverhead      = 100 // bytes, for each path
)

// linkTable records the hard links that mounts made. Any other link may be outside the folder, as in
// the caches of uv and pnpm, so its file must not be changed in place. Links are added and removed
// with Folder.renameMu write-locked.
type linkTable struct {
	// mu guards the fields below. It is held while a mount changes a link.
	mu sync.Mutex
	// own has the paths of the files whose additional links were all made by mounts. The user may have
	// moved any of them since.
	own   map[wire.FileID][]string
	bytes int
	// escaped has the files that lost a name while they had foreign links. Their last link may be
	// outside the folder, while a mount still has them open.
	escaped map[wire.FileID]bool
	// staging has the staging files that mounts have created, by folded path; see Folder.isOwn. An entry is
	// removed when its file loses that path, because IDs can be reused.
	staging map[string]wire.FileID
}

func newLinkTable() *linkTable {
	return &linkTable{own: map[wire.FileID][]string{}, escaped: map[wire.FileID]bool{}, staging: map[string]wire.FileID{}}
}

// set replaces the paths of a file. The caller holds mu.
func (t *linkTable) set(id wire.FileID, paths []string) {
	t.bytes -= pathsSize(t.own[id])
	delete(t.own, id)
	size := pathsSize(paths)
	fits := len(paths) <= maxLinksPerFile && t.bytes+size <= maxLinkTableBytes
	if len(paths) > 0 && fits {
		t.own[id] = paths
		t.bytes += size
	}
}

// pathsSize returns the bytes that paths count toward maxLinkTableBytes.
func pathsSize(paths []string) (size int) {
	for _, local := range paths {
		size += len(local) + linkOverhead
	}
	return size
}

// addStaging records that a mount has created a staging file.
func (t *linkTable) addStaging(local string, id wire.FileID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.staging) >= maxStagingFiles {
		clear(t.staging)
	}
	t.staging[foldCase(local)] = id
}

// knownLinks returns the distinct paths that lead to a file now, among its recorded ones and one more.
// The caller holds links.mu.
func (f *Folder) knownLinks(id wire.FileID, another string) (paths []string) {
	seen := map[string]bool{}
	for _, local := range append([]string{another}, f.links.own[id]...) {
		attr, err := lstat(f.root, local)
		if err != nil || attr.ID != id {
			continue
		}
		folded := foldCase(local)
		if !seen[folded] && f.isCanonical(local) {
			seen[folded] = true
			paths = append(paths, local)
		}
	}
	return paths
}

// isPrivate reports whether all links of the file at a path are known to be in the folder. The caller
// holds links.mu.
func (f *Folder) isPrivate(local string, attr wire.Attributes) bool {
	return attr.Type == wire.TypeDir || attr.Links <= 1 || f.knowsAllLinks(local, attr)
}

// knowsAllLinks reports whether local and the recorded paths account for every link of a file. The caller
// holds links.mu.
func (f *Folder) knowsAllLinks(local string, attr wire.Attributes) bool {
	return uint64(len(f.knownLinks(attr.ID, local))) == attr.Links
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
	if !f.isPrivate(local, attr) {
		return f.refuseLinked(local)
	}
	delete(f.links.escaped, attr.ID) // the last link is in the folder
	return nil
}

// checkOpenFile returns an error if an open file must not be changed in place. The user may have linked or moved the
// file since it was opened. Only Linux can tell where it is now. The caller holds renameMu.
func (f *Folder) checkOpenFile(file *os.File) error {
	local, attr, err := f.checkOpenLinks(file)
	if err != nil {
		local, attr, err = f.checkOpenLinks(file) // the user may have renamed it during the check
	}
	if errors.Is(err, errForeignLinks) {
		return f.refuseLinked(file.Name())
	}
	if err != nil {
		return err
	}
	hasNoKnownPath := attr.Links == 0 || local == "."
	wasCheckedAtOpen := filepath.Join(f.root.Name(), local) == filepath.Clean(file.Name())
	if hasNoKnownPath || wasCheckedAtOpen {
		return nil
	}
	return f.checkProtected(wire.OpWrite, local, attr.Type)
}

var errForeignLinks = errors.New("the file may have links outside the folder")

// checkOpenLinks returns errForeignLinks if an open file may have a link outside the folder. It also returns
// the file's last path, or "." if that is unknown.
func (f *Folder) checkOpenLinks(file *os.File) (string, wire.Attributes, error) {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	local, _ := pathOf(f.root, file)
	attr, err := fstat(file)
	if err != nil || attr.Links == 0 {
		return local, attr, err
	}
	if f.links.escaped[attr.ID] {
		return local, attr, errForeignLinks
	}
	if attr.Links == 1 && local == "." {
		return local, attr, nil // this system cannot tell where the only link is
	}
	if !f.knowsAllLinks(local, attr) {
		return local, attr, errForeignLinks
	}
	return local, attr, nil
}

// writableFile returns an open file whose content may be changed.
func (s *session) writableFile(handle uint64) (*os.File, error) {
	file, err := s.file(handle)
	if err != nil {
		return nil, err
	}
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	return file, s.folder.checkOpenFile(file)
}

// isFreshening reports whether a request only marks a Git object as recently used. Git does so
// instead of writing an object that exists, and a local clone links its objects.
func isFreshening(local string, req *wire.Request) bool {
	setsOnlyMtimeToNow := req.Mask&^wire.AttrAtime == wire.AttrMtime && req.Mtime == wire.TimeNow
	return setsOnlyMtimeToNow && strings.Contains("/"+filepath.ToSlash(local), "/.git/objects/")
}

// addLink creates a hard link to the file with these attributes.
func (f *Folder) addLink(from, to string, attr wire.Attributes) error {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	known := f.knownLinks(attr.ID, from)
	if err := f.root.Link(from, to); err != nil {
		return err
	}
	if uint64(len(known)) == attr.Links { // a file with foreign links is not recorded
		f.links.set(attr.ID, append(known, to))
	}
	return nil
}

// moveLinks updates the recorded paths after a rename of the file with these attributes.
func (f *Folder) moveLinks(from, to string, attr wire.Attributes) {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	if id, ok := f.links.staging[foldCase(from)]; ok && isStaging(foldPath(to)) {
		f.links.staging[foldCase(to)] = id
	}
	delete(f.links.staging, foldCase(from))
	if attr.Type != wire.TypeDir {
		if f.links.own[attr.ID] != nil {
			f.links.set(attr.ID, f.knownLinks(attr.ID, to))
		}
		return
	}
	for _, id := range slices.Collect(maps.Keys(f.links.own)) {
		paths := slices.Clone(f.links.own[id])
		for i, local := range paths {
			if below, ok := strings.CutPrefix(local, from+string(filepath.Separator)); ok {
				paths[i] = filepath.Join(to, below)
			}
		}
		f.links.set(id, paths)
	}
}

// dropLink calls drop, which removes or replaces the entry at a path, and records the lost link.
func (f *Folder) dropLink(local string, drop func() error) error {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	attr, statErr := lstat(f.root, local)
	wasPrivate := statErr != nil || f.isPrivate(local, attr)
	if err := drop(); err != nil {
		return err
	}
	if statErr != nil || attr.Type == wire.TypeDir {
		return nil // no file has lost a link
	}
	delete(f.links.staging, foldCase(local))
	if attr.Links > 1 {
		if now, err := lstat(f.root, local); err == nil && now.ID == attr.ID {
			return nil // rename(2) does nothing if both names are links to one file
		}
	}
	f.links.set(attr.ID, f.knownLinks(attr.ID, "."))
	if wasPrivate {
		delete(f.links.escaped, attr.ID)
	} else {
		f.links.escaped[attr.ID] = true
	}
	return nil
}
