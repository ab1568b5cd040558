package snapshots

import (
	"errors"
	"os"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
)

// indexDir has one file for each directory of the store, which says whose it is, also after its object was deleted.
// The name of the file is an indexEntry, and its content is the object's audit.Record.
const indexDir = ".index"

// indexEntry describes the directory of a snapshot or a workspace.
type indexEntry struct {
	crd            string // the UID of the object's CRD, which identifies its cluster and its kind
	namespace, uid string // of the object
	user           string // the ID of the user whom it is charged to
}

func (e indexEntry) path() string {
	return path.Join(indexDir, strings.Join([]string{e.crd, e.namespace, e.uid, e.user}, "_"))
}

func (e indexEntry) dir() string { return storedir.Dir(e.namespace, e.uid) }

func readIndex(root *os.Root) (entries []indexEntry, err error) {
	files, err := readDir(root, indexDir)
	for _, file := range files {
		if parts := strings.Split(file.Name(), "_"); len(parts) == 4 {
			entries = append(entries, indexEntry{crd: parts[0], namespace: parts[1], uid: parts[2], user: parts[3]})
		}
	}
	return entries, err
}

// createDir durably creates an entry with its record, and then its directory. So no directory lacks an entry.
func createDir(root *os.Root, entry indexEntry, record []byte) error {
	// kubelet creates a subPath with the mode of the volume. Some SMB mounts have no modes.
	if err := root.Chmod(".", dirMode); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	if err := writeFile(root, entry.path(), record); err != nil {
		return err
	}
	// The inquiries get their directory early, because an agent's NFS client caches that it is missing.
	for _, dir := range []string{entry.dir(), inquiry.Dir} {
		if err := root.MkdirAll(dir, dirMode); err != nil {
			return err
		}
	}
	if err := syncDir(root, entry.namespace); err != nil {
		return err
	}
	return syncDir(root, ".")
}
