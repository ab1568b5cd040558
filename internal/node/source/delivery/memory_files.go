package delivery

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/plan"
)

// A mounted Secret has the layout of kubelet's volumes, which programs that reload their configuration
// watch. One rename of dataLink changes all values at once:
//
//	KEY -> ..data/KEY
//	..data -> ..VERSION
//	..VERSION/KEY
const dataLink = "..data"

const versionMode = 0o755

func openRoot(dir *beneath.Dir) (*os.Root, error) {
	return os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", dir.Fd()))
}

// writeKeys makes the files in dir equal to data, and completes an update that was interrupted. If a
// value has changed, it first calls beforeWrite, and stops at its error.
func writeKeys(dir *beneath.Dir, data secret.Data, id plan.Identity, beforeWrite func() error) error {
	root, err := openRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	// The tmpfs belongs to the Pod's root, so it records the mapping of the Pod's user namespace for later updates.
	var st unix.Stat_t
	if err := unix.Fstat(dir.Fd(), &st); err != nil {
		return err
	}
	podRoot := grant.Owner{UID: int(st.Uid), GID: int(st.Gid)}
	current, err := readKeys(root)
	upToDate := err == nil && current.Equal(data)
	if !upToDate {
		if err := beforeWrite(); err != nil {
			return err
		}
		if err := writeVersion(root, data, id, podRoot); err != nil {
			return err
		}
	}
	version, err := root.Readlink(dataLink)
	if err != nil {
		return fmt.Errorf("finding the current version of the Secret: %w", err)
	}
	for _, key := range data.Keys() {
		if err := symlink(root, path.Join(dataLink, key), key, podRoot); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return removeExcept(root, append(data.Keys(), dataLink, version))
}

func symlink(root *os.Root, target, name string, owner grant.Owner) error {
	if err := root.Symlink(target, name); err != nil {
		return err
	}
	return root.Lchown(name, owner.UID, owner.GID)
}

// readKeys returns the current version.
func readKeys(root *os.Root) (secret.Data, error) {
	entries, err := fs.ReadDir(root.FS(), dataLink)
	if err != nil {
		return secret.Data{}, err
	}
	values := map[string][]byte{}
	for _, entry := range entries {
		value, err := root.ReadFile(path.Join(dataLink, entry.Name()))
		if err != nil {
			return secret.Data{}, err
		}
		values[entry.Name()] = value
	}
	return secret.NewData(values), nil
}

// writeVersion writes data to a new directory, and points dataLink to it. After a failure, the
// previous version is still the current one.
func writeVersion(root *os.Root, data secret.Data, id plan.Identity, podRoot grant.Owner) (err error) {
	owner, err := grant.ParseOwner(id.Owner)
	if err != nil {
		return err
	}
	ownerOnNode := grant.Owner{UID: podRoot.UID + owner.UID, GID: podRoot.GID + owner.GID}
	version := ".." + rand.Text()
	newLink := version + ".link"
	defer func() {
		if err != nil {
			versionErr := beneath.RemoveAll(root.Name(), version)
			linkErr := beneath.RemoveAll(root.Name(), newLink)
			err = errors.Join(err, versionErr, linkErr)
		}
	}()
	if err := root.Mkdir(version, versionMode); err != nil {
		return err
	}
	if err := setOwnerAndMode(root, version, podRoot, versionMode); err != nil {
		return err
	}
	// The API server allows only keys that are file names and do not start with "..".
	for _, key := range data.Keys() {
		value, _ := data.Value(key)
		file := path.Join(version, key)
		if err := root.WriteFile(file, value, 0); err != nil {
			return err
		}
		if err := setOwnerAndMode(root, file, ownerOnNode, id.FileMode); err != nil {
			return err
		}
	}
	if err := symlink(root, version, newLink, podRoot); err != nil {
		return err
	}
	return root.Rename(newLink, dataLink)
}

// setOwnerAndMode sets the mode exactly, whereas the umask applies when a file is created.
func setOwnerAndMode(root *os.Root, name string, owner grant.Owner, mode fs.FileMode) error {
	if err := root.Chown(name, owner.UID, owner.GID); err != nil {
		return err
	}
	return root.Chmod(name, mode)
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
	linkErr := beneath.RemoveAll(root.Name(), dataLink)
	filesErr := removeExcept(root, nil) // the values must go even if the link could not be removed
	return errors.Join(linkErr, filesErr)
}

// removeExcept removes the entries of root that are not in keep.
func removeExcept(root *os.Root, keep []string) error {
	entries, err := fs.ReadDir(root.FS(), ".")
	for _, entry := range entries {
		if !slices.Contains(keep, entry.Name()) {
			removeErr := beneath.RemoveAll(root.Name(), entry.Name())
			err = errors.Join(err, removeErr)
		}
	}
	return err
}
