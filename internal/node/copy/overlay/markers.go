package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// The markers are empty files beside the record. They are not fields of the record, because removing a file needs no
// disk space: a revocation and the final save of a workspace must work on a full disk.
const (
	grantedFile = "granted"
	unsavedFile = "unsaved"
	// rewindingFile is unsavedFile under another name, so that no crash leaves both or neither.
	rewindingFile = "rewinding"
	// failedFile is not synced, because ext4 finds the damage again after a reboot.
	failedFile = "failed"
)

// hasMarker also returns true after an error, so that a doubt never deletes a copy.
func (c *Copy) hasMarker(name string) bool {
	_, err := os.Lstat(c.join(name))
	return !errors.Is(err, fs.ErrNotExist)
}

// IsGranted reports whether the copy's entry has not been revoked since the last Bind.
func (c *Copy) IsGranted() bool { return c.hasMarker(grantedFile) }

// ClearGranted records that the copy's entry was revoked. It does not need the copy's lock, and does not sync.
func (c *Copy) ClearGranted() error {
	if err := os.Remove(c.join(grantedFile)); err != nil {
		return ignoreMissing(fmt.Errorf("recording the revocation: %w", err))
	}
	return nil
}

// IsUnsaved reports whether MarkUnsaved is in effect. Retain never removes such a copy, even if its record is damaged.
func (c *Copy) IsUnsaved() bool { return c.hasMarker(unsavedFile) }

// MarkUnsaved durably records that the copy may get changes that are stored nowhere else. It reverts MarkRewinding, and
// requires the copy's lock.
func (c *Copy) MarkUnsaved() error {
	err := os.Rename(c.join(rewindingFile), c.join(unsavedFile))
	if errors.Is(err, fs.ErrNotExist) {
		err = os.WriteFile(c.join(unsavedFile), nil, 0o600)
	}
	if err != nil {
		return fmt.Errorf("marking the copy as unsaved: %w", err)
	}
	return syncPaths(c.path)
}

// IsRewinding reports whether MarkRewinding is in effect.
func (c *Copy) IsRewinding() bool { return c.hasMarker(rewindingFile) }

// MarkRewinding durably records that the changes of an unsaved copy are stored, and that its content may be incomplete
// from now on. It can be repeated, and requires the copy's lock.
func (c *Copy) MarkRewinding() error {
	err := ignoreMissing(os.Rename(c.join(unsavedFile), c.join(rewindingFile)))
	if err != nil {
		return fmt.Errorf("marking the copy as being rewound: %w", err)
	}
	return syncPaths(c.path)
}

// ClearUnsaved durably reverts MarkUnsaved and MarkRewinding. It requires the copy's lock. It syncs even if the marker is
// gone, because an earlier call may have ended before its sync.
func (c *Copy) ClearUnsaved() error {
	if err := c.removeContentMarkers(); err != nil {
		return err
	}
	return syncPaths(c.path)
}

func (c *Copy) removeContentMarkers() error {
	for _, name := range []string{unsavedFile, rewindingFile, failedFile} {
		if err := ignoreMissing(os.Remove(c.join(name))); err != nil {
			return fmt.Errorf("removing the copy's marker %s: %w", name, err)
		}
	}
	return nil
}
