package share

import (
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// resolve returns where a place is here, and what is there. Where the file that is meant is not there any
// more, the kernel looks again, and finds its other names.
func (s *session) resolve(p wire.FileRef) (string, wire.Attributes, error) {
	local, attr, err := s.lookup(p.Path)
	if p.ID != (wire.FileID{}) && (errors.Is(err, fs.ErrNotExist) || err == nil && p.ID != attr.ID) {
		return "", attr, syscall.ESTALE
	}
	return local, attr, err
}

func (s *session) lookup(at string) (string, wire.Attributes, error) {
	local, err := localize(at)
	if err != nil {
		return "", wire.Attributes{}, err
	}
	if s.folder.isExcluded(local, false) {
		return "", wire.Attributes{}, syscall.ENOENT // unasked, as in describe
	}
	attr, err := lstat(s.folder.root, local)
	if s.folder.isExcluded(local, attr.Type == wire.TypeDir) || !s.folder.isCanonical(local) {
		return "", wire.Attributes{}, syscall.ENOENT // also where another error would tell something
	}
	if err != nil {
		return "", wire.Attributes{}, err
	}
	if attr.Type == 0 {
		return "", attr, syscall.EACCES
	}
	return local, attr, nil
}

// localize makes a path one of this system. None leads out of the folder by its words, and
// what links would do with it is the business of [os.Root].
func localize(slashPath string) (string, error) {
	if slashPath == "" {
		return ".", nil
	}
	for part := range strings.SplitSeq(slashPath, "/") {
		if part == "" || part == "." || part == ".." || strings.Contains(part, "\x00") {
			return "", syscall.EINVAL
		}
	}
	if runtime.GOOS != "windows" {
		return slashPath, nil // names need not be text
	}
	return filepath.Localize(slashPath)
}

// child is the place of a name in a folder. The folder is the one that is meant.
func (s *session) child(in wire.FileRef, name string) (wire.FileRef, error) {
	if name == "" || name == "." || name == ".." || strings.Contains(name, "/") {
		return wire.FileRef{}, syscall.EINVAL
	}
	_, attr, err := s.resolve(in)
	if err == nil && attr.Type != wire.TypeDir {
		err = syscall.ENOTDIR
	}
	return wire.FileRef{Path: path.Join(in.Path, name)}, err
}

// newPath is where something can be made in a folder. No name that is excluded will do, nor
// one that something excluded has.
func (s *session) newPath(in wire.FileRef, name string, typ wire.FileType) (string, error) {
	at, err := s.child(in, name)
	if err != nil {
		return "", err
	}
	local, err := localize(at.Path)
	if err != nil {
		return "", err
	}
	if s.folder.isExcluded(local, typ == wire.TypeDir) {
		return "", syscall.EACCES
	}
	_, err = s.folder.root.Lstat(local)
	_, _, found := s.resolve(at)
	if err == nil && errors.Is(found, fs.ErrNotExist) {
		return "", syscall.EACCES
	}
	return local, nil
}

func (s *session) stat(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	if req.At.Handle != 0 {
		f, err := s.file(req.At.Handle)
		if err == nil {
			reply.Attributes, err = fstat(f)
		}
		return err
	}
	at := req.At
	if req.Name == "" {
		_, attr, err := s.resolve(at)
		reply.Attributes = attr
		return err
	}
	at, err := s.child(req.At, req.Name)
	if err == nil {
		_, reply.Attributes, err = s.resolve(at)
	}
	// Others may move the folder in this moment. Then nobody knows whether the name is in it.
	if _, _, dirErr := s.resolve(req.At); errors.Is(err, fs.ErrNotExist) && dirErr != nil {
		return syscall.ESTALE
	}
	return err
}

func (s *session) mkdir(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, err := s.newPath(req.At, req.Name, wire.TypeDir)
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
	// Here another umask may count than for who asks. Its parent may have handed down its group. An error
	// is that all on this disk belongs to somebody else.
	_ = s.chmod(nil, local, attr, req.Mode&0o777|attr.Mode&0o7000)
	_, reply.Attributes, err = s.resolve(at)
	return err
}

func (s *session) remove(req *wire.Request) error {
	s.folder.renameMu.Lock()
	defer s.folder.renameMu.Unlock()
	at, err := s.child(req.At, req.Name)
	if err != nil {
		return err
	}
	local, attr, err := s.resolve(at)
	switch {
	case err != nil:
		return err
	case req.Operation == wire.OpUnlink && attr.Type == wire.TypeDir:
		return syscall.EISDIR
	case req.Operation == wire.OpRmdir && attr.Type != wire.TypeDir:
		return syscall.ENOTDIR
	}
	return s.folder.root.Remove(local)
}

func (s *session) rename(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.Lock()
	defer s.folder.renameMu.Unlock()
	at, err := s.child(req.At, req.Name)
	if err != nil {
		return err
	}
	from, attr, err := s.resolve(at)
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
	if err := s.removeTargetDir(from, to); err != nil {
		return err
	}
	if err := s.folder.root.Rename(from, to); err != nil {
		return err
	}
	_, reply.Attributes, err = s.resolve(wire.FileRef{Path: path.Join(req.To.Path, req.NewName)})
	return err
}

// removeTargetDir removes an empty folder that another one shall replace: Go's Rename replaces
// files alone.
func (s *session) removeTargetDir(from, to string) error {
	target, err := s.folder.root.Lstat(to)
	if err != nil || !target.IsDir() || from == to {
		return nil // whatever is wrong, Rename says it
	}
	attr, err := s.folder.root.Lstat(from)
	switch {
	case err != nil:
		return err
	case !attr.IsDir():
		return syscall.EISDIR
	case strings.HasPrefix(to, from+string(filepath.Separator)):
		return syscall.EINVAL
	}
	return s.folder.root.Remove(to)
}

func (s *session) hardLink(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	from, attr, err := s.resolve(req.At)
	if err != nil {
		return err
	}
	to, err := s.newPath(req.To, req.NewName, attr.Type)
	if err != nil {
		return err
	}
	if err := s.folder.root.Link(from, to); err != nil {
		return err
	}
	_, reply.Attributes, err = s.resolve(wire.FileRef{Path: path.Join(req.To.Path, req.NewName)})
	return err
}

// symlink makes a link. Where it leads is for the sandbox to find out: here none is followed.
func (s *session) symlink(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, err := s.newPath(req.At, req.Name, wire.TypeSymlink)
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
