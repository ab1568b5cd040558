package beneath

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// Owner is the user and group that own a new home folder.
type Owner struct {
	UID, GID int
}

// HomeMode is the mode of a new home folder.
const HomeMode = 0o775

// pendingMode marks a directory that has been created but not yet chowned. No directory in real use
// has this mode (the sticky bit and no permissions). After a crash between mkdir and chown, the
// next attempt, on any node, sees the mode and completes the setup. Without the mark it would treat
// the directory as an existing one, and its owner would be locked out.
const pendingMode = unix.S_ISVTX

// ErrNotWritable is returned by Create if the owner could not write to a new directory: the storage
// rejected the chown, and its own permission rules do not give the sandbox user write access
// either.
var ErrNotWritable = errors.New("the new directory would not be writable for the sandbox user")

// UnexpectedModeError is an ErrNotWritable for a new directory whose mode differs from the one
// passed to mkdir: the storage assigns modes itself, or drops the sticky bit as go-fuse's loopback
// does. Such a directory is indistinguishable from one that a user locked on purpose, so Create
// does not chown it.
type UnexpectedModeError struct {
	// Mode is the mode that the storage reports for the directory.
	Mode uint32
}

func (e *UnexpectedModeError) Error() string {
	return fmt.Sprintf("the storage created the new directory with mode %04o instead of %04o", e.Mode, uint32(pendingMode))
}

func (e *UnexpectedModeError) Unwrap() error { return ErrNotWritable }

// Create opens the directory rel inside d, and creates missing directories one component at a time. Only newly created
// directories get owner and HomeMode; existing ones are never modified. If a new directory cannot be made writable for
// owner, Create removes it and returns ErrNotWritable.
func (d *Dir) Create(rel string, owner Owner) (*Dir, error) {
	if err := ValidatePath(rel); err != nil {
		return nil, &fs.PathError{Op: "mkdirat", Path: path.Join(d.path, rel), Err: err}
	}
	cur, prefix := d, ""
	for seg := range strings.SplitSeq(rel, "/") {
		prefix = path.Join(prefix, seg)
		next, err := cur.openOrCreate(seg, owner)
		if cur != d {
			cur.Close()
		}
		if err != nil {
			return nil, err
		}
		if cur.firstCreated != "" {
			next.firstCreated = cur.firstCreated
		} else if next.firstCreated != "" {
			next.firstCreated = prefix
		}
		cur = next
	}
	return cur, nil
}

// openOrMkdir opens the subdirectory name. If that is missing, it creates it with pendingMode.
// created is false if another node has created it first.
func (d *Dir) openOrMkdir(name string) (sub *Dir, created bool, err error) {
	sub, err = d.Open(name)
	if !errors.Is(err, fs.ErrNotExist) {
		return sub, false, err
	}
	err = IgnoringEINTR(func() error { return unix.Mkdirat(d.fd, name, pendingMode) })
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, false, d.pathError("mkdirat", name, err)
	}
	created = err == nil
	sub, err = d.Open(name)
	return sub, created, err
}

// openOrCreate opens the subdirectory name, and first creates it for owner if it is missing.
func (d *Dir) openOrCreate(name string, owner Owner) (*Dir, error) {
	sub, created, err := d.openOrMkdir(name)
	if err != nil {
		return nil, err
	}
	if err := sub.initOwnership(owner, created); err != nil {
		sub.Close()
		if errors.Is(err, ErrNotWritable) {
			// This cannot delete data: a non-empty directory fails with ENOTEMPTY.
			_ = unix.Unlinkat(d.fd, name, unix.AT_REMOVEDIR)
		}
		return nil, err
	}
	if created {
		sub.firstCreated = name
	}
	return sub, nil
}

// initOwnership chowns a directory that has pendingMode. It sets the mode last, so that the mark
// remains until the setup is complete.
//
// A directory with any other mode is never modified, even if the caller has just created it: the
// storage may assign modes itself, another node may have completed the setup, or a user may have
// swapped in another directory. In that case initOwnership only checks that owner can write to it.
func (d *Dir) initOwnership(owner Owner, created bool) error {
	var st unix.Stat_t
	if err := IgnoringEINTR(func() error { return unix.Fstatat(d.fd, "", &st, unix.AT_EMPTY_PATH) }); err != nil {
		return &fs.PathError{Op: "fstat", Path: d.path, Err: err}
	}
	mode := st.Mode & 0o7777
	isPending := mode&^unix.S_ISGID == pendingMode // a new directory inherits the set-group-ID bit
	if !isPending {
		if !created {
			return nil
		}
		if err := d.CheckWritable(owner); err != nil {
			unexpected := &UnexpectedModeError{Mode: mode}
			return &fs.PathError{Op: "mkdirat", Path: d.path, Err: fmt.Errorf("%w: access: %w", unexpected, err)}
		}
		return nil
	}
	chownErr := IgnoringEINTR(func() error { return unix.Fchownat(d.fd, "", owner.UID, owner.GID, unix.AT_EMPTY_PATH) })
	if err := d.chmod(HomeMode); err != nil {
		return fmt.Errorf("%w: %w", ErrNotWritable, err)
	}
	if chownErr == nil {
		return nil
	}
	// An NFS export with root_squash, or an access point that assigns the owner itself, rejects the
	// chown. That is acceptable as long as the user can write.
	if err := d.CheckWritable(owner); err != nil {
		return &fs.PathError{Op: "fchown", Path: d.path, Err: fmt.Errorf("%w: chown: %w; access: %w", ErrNotWritable, chownErr, err)}
	}
	return nil
}

// CheckWritable checks that owner, with these supplementary groups, has write and search permission
// on d. It calls faccessat2(2) as that user, because mode bits do not predict what an NFS server
// allows.
func (d *Dir) CheckWritable(owner Owner, groups ...int) error {
	return thread.RunAsUser(owner.UID, owner.GID, func() error {
		return IgnoringEINTR(func() error {
			return unix.Faccessat2(d.fd, "", unix.W_OK|unix.X_OK, unix.AT_EACCESS|unix.AT_EMPTY_PATH)
		})
	}, groups...)
}
