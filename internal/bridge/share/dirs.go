package share

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// resolve returns the local path and the attributes of a file. If the path no longer leads to the
// file with ref.ID it returns ESTALE, which makes the sandbox's kernel repeat the lookup.
func (s *session) resolve(ref wire.FileRef) (string, wire.Attributes, error) {
	local, attr, err := s.lookup(ref.Path)
	if ref.ID == (wire.FileID{}) {
		return local, attr, err
	}
	isGone := errors.Is(err, fs.ErrNotExist)
	isReplaced := err == nil && attr.ID != ref.ID
	if isGone || isReplaced {
		return "", attr, syscall.ESTALE
	}
	return local, attr, err
}

// lookup returns the local path and the attributes for a slash-separated path. An excluded path is
// ENOENT.
func (s *session) lookup(at string) (string, wire.Attributes, error) {
	local, err := localize(at)
	if err != nil {
		return "", wire.Attributes{}, err
	}
	if s.folder.isExcluded(local, false) {
		return "", wire.Attributes{}, syscall.ENOENT // without a stat, as in readEntries
	}
	attr, err := lstat(s.folder.root, local)
	// Exclusions are checked before err, which could reveal that the file exists.
	if s.folder.isExcluded(local, attr.Type == wire.TypeDir) {
		return "", wire.Attributes{}, syscall.ENOENT
	}
	if s.folder.excluded != nil && !s.folder.isCanonical(local) { // it could be an alias of an excluded path
		return "", wire.Attributes{}, syscall.ENOENT
	}
	if err != nil {
		return "", wire.Attributes{}, err
	}
	if attr.Type == 0 { // a device, FIFO or socket
		return "", attr, syscall.EACCES
	}
	return local, attr, nil
}

// localize converts a slash-separated relative path to a local one. It rejects paths that escape
// the folder lexically; [os.Root] prevents escapes through symlinks.
func localize(slashPath string) (string, error) {
	if slashPath == "" {
		return ".", nil
	}
	for part := range strings.SplitSeq(slashPath, "/") {
		if !isEntryName(part) || strings.Contains(part, "\x00") {
			return "", syscall.EINVAL
		}
	}
	if runtime.GOOS != "windows" {
		return slashPath, nil // filepath.Localize would reject names that are not UTF-8
	}
	local, err := filepath.Localize(slashPath)
	if err != nil || invalidOnWindows.MatchString(slashPath) {
		return "", syscall.ENOENT
	}
	return local, nil
}

// isEntryName reports whether a name, joined to a directory's path, refers to an entry of that directory.
func isEntryName(name string) bool {
	switch name {
	case "", ".", "..":
		return false
	}
	return !strings.Contains(name, "/")
}

// invalidOnWindows matches what [filepath.Localize] accepts, but Windows rejects or strips from a name.
var invalidOnWindows = regexp.MustCompile(`[<>"|?*\x01-\x1f]|[. ](/|$)`)

// child returns a reference to a name in a directory, after verifying the directory's identity.
func (s *session) child(in wire.FileRef, name string) (wire.FileRef, error) {
	if !isEntryName(name) {
		return wire.FileRef{}, syscall.EINVAL
	}
	_, attr, err := s.resolve(in)
	if err != nil {
		return wire.FileRef{}, err
	}
	if attr.Type != wire.TypeDir {
		return wire.FileRef{}, syscall.ENOTDIR
	}
	return wire.FileRef{Path: path.Join(in.Path, name)}, nil
}

// resolveChild returns the local path and the attributes of a name in a directory.
func (s *session) resolveChild(in wire.FileRef, name string) (string, wire.Attributes, error) {
	at, err := s.child(in, name)
	if err != nil {
		return "", wire.Attributes{}, err
	}
	return s.resolve(at)
}

// newPath returns the local path for a new directory entry. It returns EACCES if the new entry
// would be excluded, or would replace an excluded one.
func (s *session) newPath(in wire.FileRef, name string, typ wire.FileType) (string, error) {
	at, err := s.child(in, name)
	if err != nil {
		return "", err
	}
	local, err := localize(at.Path)
	if err != nil {
		s.folder.report("refused to create %.200q, because this operating system does not allow the name; choose another", at.Path)
		return "", syscall.EINVAL
	}
	if s.folder.isExcluded(local, typ == wire.TypeDir) {
		return "", syscall.EACCES
	}
	_, statErr := lstat(s.folder.root, local)
	_, _, resolveErr := s.resolve(at)
	existsButIsHidden := statErr == nil && errors.Is(resolveErr, fs.ErrNotExist)
	if existsButIsHidden {
		return "", syscall.EACCES
	}
	return local, nil
}

func (s *session) stat(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	if req.At.Handle != 0 {
		f, err := s.file(req.At.Handle)
		if err != nil {
			return err
		}
		reply.Attributes, err = fstat(f)
		return err
	}
	var err error
	if req.Name == "" {
		_, reply.Attributes, err = s.resolve(req.At)
		return err
	}
	_, reply.Attributes, err = s.resolveChild(req.At, req.Name)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// If the directory was moved concurrently, ENOENT does not prove that the name is absent from
	// it.
	if _, _, dirErr := s.resolve(req.At); dirErr != nil {
		return syscall.ESTALE
	}
	return err
}

func (s *session) mkdir(req *wire.Request, reply *wire.Reply) error {
	lock := s.folder.lockerFor(req.Name)
	lock.Lock()
	defer lock.Unlock()
	local, err := s.newEntry(req.Operation, req.At, req.Name, wire.TypeDir)
	if err != nil {
		return err
	}
	if err := s.folder.root.Mkdir(local, fs.FileMode(req.Mode&0o777)); err != nil {
		return err
	}
	at := wire.FileRef{Path: path.Join(req.At.Path, req.Name)}
	_, attr, err := s.resolve(at)
	if err != nil {
		return err
	}
	// Set the mode explicitly, because the local umask may differ from the sandbox's, and keep an
	// inherited setgid bit. Ignore errors: on some filesystems all files belong to another user.
	_ = s.chmod(nil, local, attr, req.Mode&0o777|attr.Mode&0o7000)
	_, reply.Attributes, err = s.resolve(at)
	return err
}

func (s *session) remove(req *wire.Request) error {
	s.folder.renameMu.Lock()
	defer s.folder.renameMu.Unlock()
	local, attr, err := s.resolveChild(req.At, req.Name)
	switch {
	case err != nil:
		return err
	case req.Operation == wire.OpUnlink && attr.Type == wire.TypeDir:
		return syscall.EISDIR
	case req.Operation == wire.OpRmdir && attr.Type != wire.TypeDir:
		return syscall.ENOTDIR
	}
	if err := s.folder.checkProtected(req.Operation, local, attr.Type); err != nil {
		return err
	}
	return s.folder.dropLink(local, func() error { return s.folder.root.Remove(local) })
}

func (s *session) rename(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.Lock()
	defer s.folder.renameMu.Unlock()
	from, attr, err := s.resolveChild(req.At, req.Name)
	if err != nil {
		return err
	}
	to, err := s.newPath(req.To, req.NewName, attr.Type)
	if err != nil {
		return err
	}
	if attr.Type == wire.TypeDir {
		if err := s.folder.checkDirRename(from, to); err != nil {
			return err
		}
	}
	if err := s.folder.prepareRename(from, to, attr.Type); err != nil {
		return err
	}
	if err := s.removeTargetDir(from, to); err != nil {
		return err
	}
	if err := s.folder.dropLink(to, func() error { return rename(s.folder.root, from, to) }); err != nil {
		return err
	}
	s.folder.moveLinks(from, to, attr)
	if attr.Type == wire.TypeDir {
		s.folder.referents.clear()
	}
	_, reply.Attributes, err = s.resolve(wire.FileRef{Path: path.Join(req.To.Path, req.NewName)})
	return err
}

// removeTargetDir removes the empty directory that a rename is to replace. Go's Rename replaces
// only files.
func (s *session) removeTargetDir(from, to string) error {
	target, err := s.folder.root.Lstat(to)
	if err != nil || !target.IsDir() || from == to {
		return nil // Rename reports any error
	}
	attr, err := s.folder.root.Lstat(from)
	switch {
	case err != nil:
		return err
	case !attr.IsDir():
		return syscall.EISDIR
	case os.SameFile(attr, target): // only the case of the name changes
		return nil
	case strings.HasPrefix(to, from+string(filepath.Separator)):
		return syscall.EINVAL
	}
	return s.folder.root.Remove(to)
}

func (s *session) hardLink(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.Lock()
	defer s.folder.renameMu.Unlock()
	from, attr, err := s.resolve(req.At)
	if err != nil {
		return err
	}
	if err := s.folder.checkProtected(req.Operation, from, attr.Type); err != nil {
		return err
	}
	to, err := s.newEntry(req.Operation, req.To, req.NewName, attr.Type)
	if err != nil {
		return err
	}
	if err := s.folder.addLink(from, to, attr); err != nil {
		return err
	}
	_, reply.Attributes, err = s.resolve(wire.FileRef{Path: path.Join(req.To.Path, req.NewName)})
	return err
}

// symlink creates a symbolic link. Its target is not checked: the sandbox's kernel resolves it, and
// this side follows no links.
func (s *session) symlink(req *wire.Request, reply *wire.Reply) error {
	lock := s.folder.lockerFor(req.Name)
	lock.Lock()
	defer lock.Unlock()
	local, err := s.newEntry(req.Operation, req.At, req.Name, wire.TypeSymlink)
	if err != nil {
		return err
	}
	if err := s.folder.root.Symlink(filepath.FromSlash(req.Text), local); err != nil {
		return err
	}
	_, reply.Attributes, err = s.resolve(wire.FileRef{Path: path.Join(req.At.Path, req.Name)})
	return err
}

func (s *session) readlink(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, _, err := s.resolve(req.At)
	if err != nil {
		return err
	}
	text, err := s.folder.root.Readlink(local)
	if err != nil {
		return err
	}
	reply.Text = filepath.ToSlash(text)
	return nil
}
