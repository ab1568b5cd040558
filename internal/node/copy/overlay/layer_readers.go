package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/cache"
)

// An overlay can outlive its copy: an ended Pod keeps the mount for a moment, gVisor keeps one that was cut off, and a
// process can leak one. It still reads its pinned layer, which must not get another checkpoint meanwhile. An overlay keeps
// its upper filesystem alive, so the layer's notes name those filesystems.

// readersDir has a file for each loop device that has been above the layer, with the result of filesystemID.
const readersDir = "readers"

// TrackReaders prepares the notes of a new layer for HasNoReaders.
func TrackReaders(layer string) error {
	return os.MkdirAll(filepath.Join(cache.NotesOf(layer), readersDir), 0o700)
}

// HasNoReaders reports whether every overlay of a layer is certain to be gone.
func HasNoReaders(layer string) bool {
	dir := filepath.Join(cache.NotesOf(layer), readersDir)
	readers, err := os.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(readers, func(reader fs.DirEntry) bool {
		noted, readErr := os.ReadFile(filepath.Join(dir, reader.Name()))
		present, err := filesystemID(reader.Name())
		isGone := errors.Is(err, fs.ErrNotExist)
		isReplaced := err == nil && readErr == nil && present != string(noted)
		return !isGone && !isReplaced
	})
}

// filesystemID identifies the ext4 on a device, for as long as anything uses it. sysfs does not reuse inode numbers.
func filesystemID(device string) (string, error) {
	var st unix.Stat_t
	err := unix.Stat("/sys/fs/ext4/"+device, &st)
	return fmt.Sprint(st.Ino), err
}

// noteReader precedes the mount of an overlay above a pinned layer. If it cannot note that, the layer is never updated.
func (d directory) noteReader(layer string) error {
	if layer == "" || d.writeReader(layer) == nil {
		return nil
	}
	return ignoreMissing(beneath.RemoveAll(cache.NotesOf(layer), readersDir))
}

func (d directory) writeReader(layer string) error {
	disk, err := d.statMount(diskDir)
	if err != nil {
		return err
	}
	device, err := loop.Name(disk.Dev.Minor)
	if err != nil {
		return err
	}
	id, err := filesystemID(device)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(cache.NotesOf(layer), readersDir, device), []byte(id), 0o600)
}
