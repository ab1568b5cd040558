package share

import (
	"os"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// newEntry returns the local path for a new directory entry. It fails if the path is excluded or protected, or if there
// is no space for the entry.
func (s *session) newEntry(op wire.Operation, in wire.FileRef, name string, typ wire.FileType) (string, error) {
	local, err := s.newPath(in, name, typ)
	if err != nil {
		return "", err
	}
	if err := s.folder.checkProtected(op, local, typ); err != nil {
		return "", err
	}
	return local, s.folder.checkSpaceForEntry()
}

// checkModify returns an error if the file at a path must not be changed in place. The caller holds
// renameMu.
func (f *Folder) checkModify(op wire.Operation, local string, attr wire.Attributes) error {
	if err := f.checkProtected(op, local, attr.Type); err != nil {
		return err
	}
	return f.checkLinks(local, attr)
}

// setAttrTarget returns the path and the attributes of the file that a request may change. file is
// the request's open file, if any. A mount can send any path with it, so the path counts only if it
// leads to that file. The result is empty if none does. The caller holds renameMu.
func (s *session) setAttrTarget(req *wire.Request, file *os.File) (string, wire.Attributes, error) {
	local, attr, err := s.resolve(req.At)
	if file != nil {
		current, statErr := fstat(file)
		if statErr != nil {
			return "", current, statErr
		}
		leadsToFile := err == nil && attr.ID == current.ID
		if !leadsToFile { // the user may have moved the file
			local, _ = s.folder.locate(file, wire.TypeRegular)
			attr, err = lstat(s.folder.root, local)
			leadsToFile = err == nil && attr.ID == current.ID
		}
		if !leadsToFile {
			if req.Mask&wire.AttrMode != 0 && current.Links > 0 {
				return "", current, syscall.ESTALE // fchmod works on a read-only descriptor, and the file may be protected
			}
			return "", current, s.folder.checkOpenFile(file)
		}
	}
	if err != nil || req.Mask == 0 {
		return local, attr, err
	}
	if isFreshening(local, req) {
		return local, attr, s.folder.checkProtected(req.Operation, local, attr.Type)
	}
	return local, attr, s.folder.checkModify(req.Operation, local, attr)
}
