package delivery

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// A mounted Secret has the layout of kubelet's volumes, which programs that reload their configuration
// watch. One rename of dataLink changes all values at once:
//
//	KEY -> ..data/KEY
//	..data -> ..VERSION
//	..VERSION/KEY
const dataLink = "..data"

// As in kubelet's volumes, root owns the files and every user of the Pod can read them.
const keyMode, versionMode = 0o444, 0o755

func openRoot(dir *beneath.Dir) (*os.Root, error) {
	return os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", dir.Fd()))
}

// writeKeys makes the files in dir equal to data, and completes an update that was interrupted. If a
// value has changed, it first calls beforeWrite, and stops at its error.
func writeKeys(dir *beneath.Dir, data secret.Data, beforeWrite func() error) error {
	root, err := openRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if current, err := readKeys(root); err != nil || !current.Equal(data) {
		if err := beforeWrite(); err != nil {
			return err
		}
		if err := writeVersion(root, data); err != nil {
			return err
		}
	}
	version, err := root.Readlink(dataLink)
	if err != nil {
		return err
	}
	for _, key := range data.Keys() {
		if err := root.Symlink(path.Join(dataLink, key), key); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return removeExcept(root, append(data.Keys(), dataLink, version))
}

// readKeys returns the current version.
func readKeys(root *os.Root) (secret.Data, error) {
	entries, err := fs.ReadDir(root.FS(), dataLink)
	values := map[string][]byte{}
	for _, entry := range entries {
		if values[entry.Name()], err = root.ReadFile(path.Join(dataLink, entry.Name())); err != nil {
			break
		}
	}
	return secret.NewData(values), err
}

// writeVersion writes data to a new directory, and points dataLink to it. The API server allows only
// keys that are file names and do not start with "..".
func writeVersion(root *os.Root, data secret.Data) error {
	version := ".." + rand.Text()
	newLink := version + ".link"
	err := errors.Join(root.Mkdir(version, versionMode), root.Chmod(version, versionMode)) // Chmod overrides the umask
	for _, key := range data.Keys() {
		value, _ := data.Value(key)
		file := path.Join(version, key)
		err = errors.Join(err, root.WriteFile(file, value, keyMode), root.Chmod(file, keyMode))
	}
	if err == nil {
		err = errors.Join(root.Symlink(version, newLink), root.Rename(newLink, dataLink))
	}
	if err != nil {
		return errors.Join(err, root.RemoveAll(version), root.RemoveAll(newLink))
	}
	return nil
}

// hasKeys reports whether dir holds a version of a Secret.
func hasKeys(dir *beneath.Dir) bool {
	_, err := os.Lstat(fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), dataLink))
	return err == nil
}

// removeKeys empties dir. It removes dataLink first, so that no reader sees only some of the keys.
func removeKeys(dir *beneath.Dir) error {
	root, err := openRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return errors.Join(root.RemoveAll(dataLink), removeExcept(root, nil))
}

// removeExcept removes the entries of root that are not in keep. root is a detached mount without
// submounts, so the recursive removal cannot reach other files.
func removeExcept(root *os.Root, keep []string) error {
	entries, err := fs.ReadDir(root.FS(), ".")
	for _, entry := range entries {
		if !slices.Contains(keep, entry.Name()) {
			err = errors.Join(err, root.RemoveAll(entry.Name()))
		}
	}
	return err
}
