package layer

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// RestoreOptions configures [Restore]. Its functions may be nil.
type RestoreOptions struct {
	// Owner replaces the user and the group of the chain's last archive, also in ACLs. Other IDs are kept.
	Owner grant.Owner
	// SetID keeps the set-user-ID and set-group-ID bits of files. It is for a filesystem that is mounted with nosuid.
	SetID bool
	// Reserve is called with the total disk usage, in steps of at least 1 MiB, before the space is used.
	Reserve func(bytes int64) error
	// Progress is called with the bytes of the chain that have been read, about once for each MiB restored.
	Progress func(read, total int64)
}

// Slack returns how many bytes a filesystem of that size must keep from its tenant, for a restore to use: the
// directories get another layout, and hard links a temporary one. A restore also needs two more inodes.
func Slack(size int64) int64 { return roundUp(size/50, diskBlock) }

// Restore creates the layer that a chain describes, to be the upper or a lower one of an overlay. It writes only the
// entries that survive, and returns an estimate of their disk usage. It does not sync them.
//
// dir must be empty, and nothing else may use it: the digests have been verified only when Restore has succeeded,
// and after an error the caller discards its content. It gets the attributes of the origin's root (see
// [Stack.CopyRoot]), so its parent must keep other users out.
//
// Errors: ErrDamaged, and those of Reserve, the files and the disk.
func Restore(ctx context.Context, chain []File, dir *beneath.Dir, o RestoreOptions) (diskBytes int64, err error) {
	entries, h, consumed := openChain(ctx, chain)
	root := entries.pop()
	if root == nil {
		return 0, entries.err
	}
	r := restorer{RestoreOptions: o, owner: ownerMap{from: h.Owner, to: o.Owner}}
	r.space.reserve = func(bytes int64) error {
		if o.Progress != nil {
			o.Progress(consumed(), totalSize(chain))
		}
		if o.Reserve != nil {
			return o.Reserve(bytes)
		}
		return nil
	}
	staging := rand.Text()
	r.staging, err = makeDir(dir.Fd(), staging)
	if err != nil {
		return 0, fileError("create a directory for hard links", err)
	}
	defer unix.Close(r.staging)
	r.dirs.push("", restoredDir{fd: dir.Fd()})
	if err := r.addAll(entries); err != nil {
		return r.space.used, err
	}
	if err := os.RemoveAll(procPath(dir.Fd(), staging)); err != nil {
		return r.space.used, fileError("remove the directory for hard links", err)
	}
	r.localize(root)
	err = setAttributes(dir.Fd(), ".", root)
	return r.space.used, pathError("restore", "", err)
}

// restorer creates each entry by its name, exclusively, in a directory that it has created and holds open. No path of
// an archive can therefore lead outside.
type restorer struct {
	RestoreOptions
	owner ownerMap
	space reservation
	dirs  parents[restoredDir]
	// staging is a directory with one more name for each file that has several, named after its link number.
	// The further names are linked from there, so that no table of paths grows in memory.
	staging int
}

type restoredDir struct {
	fd    int
	entry *entry
}

// finish sets the attributes last, because the entries would change the time and inherit a default ACL.
func (d restoredDir) finish() error {
	defer unix.Close(d.fd)
	err := setAttributes(d.fd, ".", d.entry)
	return pathError("restore", d.entry.key, err)
}

func makeDir(parent int, name string) (int, error) {
	if err := unix.Mkdirat(parent, name, 0o700); err != nil {
		return -1, err
	}
	return openat(parent, name, unix.O_PATH|unix.O_DIRECTORY)
}

// localize gives e the IDs and the mode that it will have on the disk. Set-group-ID is harmless on a directory.
func (r *restorer) localize(e *entry) {
	switch {
	case r.SetID:
	case e.isDir():
		e.mode &^= unix.S_ISUID
	default:
		e.mode &^= unix.S_ISUID | unix.S_ISGID
	}
	r.owner.apply(e)
}

// addAll creates the entries beneath the root, and returns the first error. Even then it closes all the directories
// that it has opened.
func (r *restorer) addAll(entries *stream) error {
	firstErr := entries.each(r.add)
	inRoot := join("", "") // a key that is in no other directory
	_, _ = r.dirs.leaveUntil(inRoot, func(d restoredDir) error {
		err := d.finish()
		if firstErr == nil {
			firstErr = err
		}
		return nil
	})
	return firstErr
}

func (r *restorer) add(e *entry) error {
	parent, err := r.dirs.leaveUntil(e.key, restoredDir.finish)
	if err != nil {
		return err
	}
	if err := r.space.add(diskUsage(e)); err != nil {
		return err
	}
	r.localize(e)
	switch {
	case e.isDir():
		err = r.addDir(parent.fd, e)
	case e.is(typeWhiteout):
		err = r.addWhiteout(parent.fd, e)
	case e.repeated:
		err = r.addLink(parent.fd, e)
	default:
		err = r.addFile(parent.fd, e)
	}
	// These mean a size, a symlink's target or an attribute that no file can have, or a file that is there twice.
	errno, _ := errors.AsType[unix.Errno](err)
	if errno == unix.EFBIG || errno == unix.EINVAL || errno == unix.EEXIST {
		err = damaged("%v", err)
	}
	return pathError("restore", e.key, err)
}

func (r *restorer) addDir(dir int, e *entry) error {
	fd, err := makeDir(dir, e.name())
	if err != nil {
		return err
	}
	r.dirs.push(e.key, restoredDir{fd, e})
	return nil
}

// addWhiteout links all whiteouts to one inode. Overlayfs does so too, so a tenant can have more of them than there
// are inodes.
func (r *restorer) addWhiteout(dir int, e *entry) error {
	const staged = "whiteout"
	err := r.link(staged, dir, e.name())
	if !errors.Is(err, unix.ENOENT) {
		return err
	}
	if err := unix.Mknodat(r.staging, staged, unix.S_IFCHR, 0); err != nil {
		return err
	}
	return r.link(staged, dir, e.name())
}

// addLink creates a further name of a file that addFile has created.
func (r *restorer) addLink(dir int, e *entry) error {
	err := r.link(stagedName(e), dir, e.name())
	if errors.Is(err, unix.ENOENT) {
		return damaged("it is a hard link to nothing")
	}
	return err
}

// addFile creates a file of any type but a directory, and stages it if more of its names follow.
func (r *restorer) addFile(dir int, e *entry) error {
	if err := r.create(dir, e); err != nil {
		return err
	}
	if e.link == 0 {
		return nil
	}
	return unix.Linkat(dir, e.name(), r.staging, stagedName(e), 0)
}

func stagedName(e *entry) string { return strconv.FormatUint(e.link, 36) }

// link gives a staged file another name. If it has as many as a file can have, it moves the staged one there.
func (r *restorer) link(staged string, dir int, name string) error {
	err := unix.Linkat(r.staging, staged, dir, name, 0) // does not follow a symlink
	if errors.Is(err, unix.EMLINK) {
		return unix.Renameat2(r.staging, staged, dir, name, unix.RENAME_NOREPLACE)
	}
	return err
}

func (r *restorer) create(dir int, e *entry) (err error) {
	switch e.mode & unix.S_IFMT {
	case unix.S_IFREG:
		err = r.createFile(dir, e)
	case unix.S_IFLNK:
		err = unix.Symlinkat(e.target, dir, e.name())
	default:
		err = unix.Mknodat(dir, e.name(), e.mode&unix.S_IFMT, 0)
	}
	if err != nil {
		return err
	}
	return setAttributes(dir, e.name(), e)
}

func (r *restorer) createFile(dir int, e *entry) error {
	fd, err := unix.Openat(dir, e.name(), unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	if err := r.writeContent(fd, e); err != nil {
		unix.Close(fd)
		return err
	}
	return unix.Close(fd)
}

// writeContent gives an empty file the data and the size of e.
func (r *restorer) writeContent(fd int, e *entry) error {
	if !e.hasContent() {
		return nil
	}
	hasData := false
	var reserved int64 // the end of the last block that has been counted
	err := e.content(func(offset int64, data []byte) error {
		const extentItem = 32
		end := offset + int64(len(data))
		if !hasData && end < e.size { // XFS would preallocate when a write extends the file
			if err := unix.Ftruncate(fd, e.size); err != nil {
				return err
			}
		}
		hasData = true
		// Every block that is touched counts, however few bytes the archive has for it.
		from := max(reserved, offset-offset%diskBlock)
		reserved = roundUp(end, diskBlock)
		if err := r.space.add(extentItem + reserved - from); err != nil {
			return err
		}
		return writeAt(fd, data, offset)
	})
	if err != nil || hasData {
		return err
	}
	return unix.Ftruncate(fd, e.size) // the whole file is a hole
}

func writeAt(fd int, data []byte, offset int64) error {
	for len(data) > 0 {
		n, err := unix.Pwrite(fd, data, offset)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}
		data = data[n:]
		offset += int64(n)
	}
	return nil
}

// diskUsage estimates an entry's inode, directory entry and blocks on ext4 or XFS, without a file's data.
func diskUsage(e *entry) int64 {
	const metadata, inline = 1024, 59
	var xattrs int64
	for _, x := range e.xattrs {
		xattrs += int64(len(x.name) + len(x.value))
	}
	usage := metadata + roundUp(xattrs, diskBlock)
	hasLongTarget := len(e.target) > inline
	mayNeedExtentBlock := e.hasContent() && e.size > 4*diskBlock // an inode holds four extents
	if e.isDir() || hasLongTarget || mayNeedExtentBlock {
		usage += diskBlock
	}
	return usage
}

// setAttributes gives an entry of dir, which the caller has created from e, the attributes of e.
func setAttributes(dir int, name string, e *entry) error {
	if err := unix.Fchownat(dir, name, int(e.uid), int(e.gid), unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	for _, x := range e.xattrs {
		err := unix.Lsetxattr(procPath(dir, name), x.name, []byte(x.value), 0)
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EIO) {
			return err // the disk is at fault, not the archive
		}
		if err != nil {
			return damaged("its extended attribute %q cannot be set: %v", x.name, err)
		}
	}
	if !e.is(unix.S_IFLNK) { // chmod would follow it
		if err := unix.Fchmodat(dir, name, e.mode&^unix.S_IFMT, 0); err != nil {
			return err
		}
	}
	t := unix.Timespec{Sec: e.seconds, Nsec: e.nanos}
	return unix.UtimesNanoAt(dir, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}

// CopyRoot gives Upper the attributes of Snapshot, because the root of an overlay has those of its upper directory.
func (s Stack) CopyRoot() error {
	root, err := opener(newDirectory(s.Snapshot).open).lookup(context.Background(), "")
	if root != nil {
		root.xattrs = root.xattrsWithout(xattrImpure)
		err = setAttributes(s.Upper.Fd(), ".", root)
	}
	return fileError("copy the attributes of the snapshot's root", err)
}
