//go:build linux

package upperdir

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// RestoreOptions configures [Restore]. Its functions may be nil.
type RestoreOptions struct {
	// Owner replaces the user and the group of the header, also in ACLs. Other IDs are kept, and so is root
	// in the changes to an image.
	Owner grant.Owner
	// SetID keeps the set-user-ID and set-group-ID bits of files. It is for a filesystem that is mounted with nosuid,
	// or a directory that only root can reach.
	SetID bool
	// Reserve is called with the total disk usage, in steps of at least 1 MiB, before the space is used.
	Reserve func(bytes int64) error
	// Progress is called with the bytes of data that have been restored, about once for each MiB.
	Progress func(restored, total int64)
	// OnDamage makes the restore continue without what is damaged, and is called with each such path. That of a
	// directory ends with a slash, and means that some or all of its entries are lost, with all beneath them. The
	// result hides what the lower layers contain in those places.
	OnDamage func(path string)
	// Lower holds the layers that the result will be mounted over. Only OnDamage needs them. Its Upper is ignored.
	Lower Stack
}

// Slack returns how many bytes a filesystem of that size must keep from its tenant, for a restore to use: the
// directories get another layout, and hard links a temporary one. A restore also needs two more inodes.
func Slack(size int64) int64 { return format.RoundUp(size/50, format.DiskBlock) }

// Restore creates the layer that a tree describes, to be the upper or a lower one of an overlay. It returns an upper
// bound of its disk usage, which is at most Header.DiskBytes. It does not sync the files.
//
// dir must be empty, and nothing else may use it until Restore has succeeded. After an error the caller discards its
// content. It gets the attributes of the origin's root (see [Stack.CopyRoot]), so its parent must keep other users out.
//
// Errors: ErrDamaged, and those of Reserve, the chunks and the disk.
func Restore(ctx context.Context, t layer.Tree, dir *beneath.Dir, o RestoreOptions) (diskBytes int64, err error) {
	tree, err := format.Open(ctx, t)
	if err != nil {
		return 0, err
	}
	r, err := newRestorer(dir, o)
	if err != nil {
		return 0, err
	}
	defer r.close()
	err = r.restore(ctx, tree.Header, func(ctx context.Context) *format.Stream { return tree.Scan(ctx, "") })
	return r.space.used, err
}

// newRestorer creates the directory for hard links. The caller must call close.
func newRestorer(root *beneath.Dir, o RestoreOptions) (r *restorer, err error) {
	r = &restorer{RestoreOptions: o, root: root, current: currentDir{root: root}, stagingName: rand.Text()}
	r.space.reserve = o.Reserve
	r.staging, err = makeDir(root.Fd(), r.stagingName)
	if err != nil {
		return nil, format.FileError("create a directory for hard links", err)
	}
	return r, nil
}

func (r *restorer) close() {
	unix.Close(r.staging)
	r.current.close()
}

// restore creates the entries of a tree with that header, which open returns.
func (r *restorer) restore(ctx context.Context, h layer.Header, open func(context.Context) *format.Stream) error {
	r.owner = format.NewOwnerMap(h, r.Owner)
	r.total = h.Bytes
	entries := prefetch(ctx, open)
	defer entries.Close()
	root := entries.Pop()
	if root == nil {
		return entries.Err
	}
	if err := r.space.add(format.DiskUsage(root)); err != nil {
		return err
	}
	if err := entries.Each(func(e *format.Entry) error { return r.add(ctx, e) }); err != nil {
		return err
	}
	if err := r.dirs.LeaveAll(r.finishDir); err != nil {
		return err
	}
	if err := r.root.RemoveAll(ctx, r.stagingName); err != nil {
		return format.FileError("remove the directory for hard links", err)
	}
	r.localize(root)
	err := setAttributes(r.root.Fd(), ".", root)
	return format.PathError("restore", "", err)
}

// restorer creates each entry by its name, exclusively, in a directory that it has opened without following a
// symlink. No path of a tree can therefore lead outside.
type restorer struct {
	RestoreOptions
	root  *beneath.Dir
	owner format.OwnerMap
	space reservation
	// dirs holds the unfinished directories beneath the root.
	dirs    format.Parents[*format.Entry]
	current currentDir
	// These are bytes of data, for Progress.
	restored, total int64
	// staging is a directory with one more name for each file with hard links, named after its link number.
	// The further names are linked from there, so that no table of paths grows in memory.
	staging     int
	stagingName string
}

type restoredDir struct {
	fd    int
	entry *format.Entry // nil for the root
}

// finishDir sets the attributes last, because the entries would change the time and inherit a default ACL.
func (r *restorer) finishDir(e *format.Entry) error {
	fd, err := r.current.change(e.Key)
	if err != nil {
		return err
	}
	return format.PathError("restore", e.Key, setAttributes(fd, ".", e))
}

func makeDir(parent int, name string) (int, error) {
	if err := unix.Mkdirat(parent, name, 0o700); err != nil {
		return -1, err
	}
	return openat(parent, name, unix.O_PATH|unix.O_DIRECTORY)
}

// localize gives e the IDs and the mode that it will have on the disk. Set-group-ID is harmless on a directory.
func (r *restorer) localize(e *format.Entry) {
	switch {
	case r.SetID:
	case e.IsDir():
		e.Mode &^= unix.S_ISUID
	default:
		e.Mode &^= unix.S_ISUID | unix.S_ISGID
	}
	r.owner.Apply(e)
}

func (r *restorer) add(ctx context.Context, e *format.Entry) error {
	parentEntry, err := r.dirs.LeaveUntil(e.Key, r.finishDir)
	if err != nil {
		return err
	}
	parentKey, _ := format.Split(e.Key)
	fd, err := r.current.change(parentKey)
	if err != nil {
		return err
	}
	parent := restoredDir{fd, parentEntry}
	err = r.addEntry(parent, e)
	if r.OnDamage == nil || !errors.Is(err, layer.ErrDamaged) {
		return err
	}
	r.OnDamage(e.DisplayPath())
	key, _ := e.ReportedKey()
	return format.PathError("leave out", key, r.leaveOut(ctx, parent, e))
}

func (r *restorer) addEntry(parent restoredDir, e *format.Entry) (err error) {
	if e.Is(format.TypeLost) {
		return e.Damage()
	}
	if err := r.space.add(format.DiskUsage(e)); err != nil {
		return err
	}
	r.localize(e)
	switch {
	case e.Change == format.Unchanged:
		err = r.addUnchanged(parent.fd, e)
	case e.IsDir():
		err = r.addDir(parent.fd, e)
	case e.Is(format.TypeWhiteout):
		err = r.addWhiteout(parent.fd, e.Name())
	case e.Repeated:
		err = r.addLink(parent.fd, e)
	default:
		err = r.addFile(parent.fd, e)
	}
	// These mean a size, a symlink's target or an attribute that no file can have, or a file that is there twice.
	errno, _ := errors.AsType[unix.Errno](err)
	if errno == unix.EFBIG || errno == unix.EINVAL || errno == unix.EEXIST {
		err = format.Damagef("%v", err)
	}
	return format.PathError("restore", e.Key, err)
}

func (r *restorer) addDir(dir int, e *format.Entry) error {
	if err := unix.Mkdirat(dir, e.Name(), 0o700); err != nil {
		return err
	}
	r.dirs.Push(e.Key, e)
	return nil
}

// addWhiteout links all whiteouts to one inode. Overlayfs does so too, so a tenant can have more of them than there
// are inodes.
func (r *restorer) addWhiteout(dir int, name string) error {
	const staged = "whiteout"
	err := r.link(staged, dir, name)
	if !errors.Is(err, unix.ENOENT) {
		return err
	}
	if err := unix.Mknodat(r.staging, staged, unix.S_IFCHR, 0); err != nil {
		return err
	}
	return r.link(staged, dir, name)
}

// addLink creates a further name of a file that addFile has created.
func (r *restorer) addLink(dir int, e *format.Entry) error {
	err := r.link(stagedName(e), dir, e.Name())
	if errors.Is(err, unix.ENOENT) {
		return format.Damagef("it is a hard link to nothing")
	}
	return err
}

// addFile creates a file of any type but a directory, and stages it if more of its names follow.
func (r *restorer) addFile(dir int, e *format.Entry) error {
	if err := r.create(dir, e); err != nil {
		return err
	}
	return r.stage(dir, e)
}

// stage gives a file with hard links one more name, from which the others are linked.
func (r *restorer) stage(dir int, e *format.Entry) error {
	if e.Link == 0 {
		return nil
	}
	return unix.Linkat(dir, e.Name(), r.staging, stagedName(e), 0)
}

func stagedName(e *format.Entry) string { return strconv.FormatUint(e.Link, 36) }

// link gives a staged file another name. If it has as many as a file can have, it moves the staged one there.
func (r *restorer) link(staged string, dir int, name string) error {
	err := unix.Linkat(r.staging, staged, dir, name, 0) // does not follow a symlink
	if errors.Is(err, unix.EMLINK) {
		return unix.Renameat2(r.staging, staged, dir, name, unix.RENAME_NOREPLACE)
	}
	return err
}

func (r *restorer) create(dir int, e *format.Entry) (err error) {
	switch e.Mode & format.TypeMask {
	case format.TypeFile:
		err = r.createFile(dir, e)
	case format.TypeSymlink:
		err = unix.Symlinkat(e.Target, dir, e.Name())
	default:
		err = unix.Mknodat(dir, e.Name(), e.Mode&format.TypeMask, 0)
	}
	if err != nil {
		return err
	}
	return setAttributes(dir, e.Name(), e)
}

func (r *restorer) createFile(dir int, e *format.Entry) error {
	fd, err := unix.Openat(dir, e.Name(), unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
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
func (r *restorer) writeContent(fd int, e *format.Entry) error {
	if !e.HasContent() {
		return nil
	}
	// The file may end with a hole. XFS would also preallocate when a further write extends it.
	if e.Stored.Form != format.FormChunk {
		if err := unix.Ftruncate(fd, e.Size); err != nil {
			return err
		}
	}
	return e.Content(func(offset int64, data []byte) error {
		r.addProgress(int64(len(data)))
		return writeAt(fd, data, offset)
	})
}

func (r *restorer) addProgress(bytes int64) {
	const step = 1 << 20
	isNewStep := (r.restored+bytes)/step > r.restored/step
	r.restored += bytes
	isComplete := r.restored == r.total
	isDue := isNewStep || isComplete
	if isDue && r.Progress != nil {
		r.Progress(r.restored, r.total)
	}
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

// setAttributes gives an entry of dir, which the caller has created from e, the attributes of e.
func setAttributes(dir int, name string, e *format.Entry) error {
	if err := unix.Fchownat(dir, name, int(e.UID), int(e.GID), unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	for _, x := range e.Xattrs {
		err := unix.Lsetxattr(procPath(dir, name), x.Name, []byte(x.Value), 0)
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EIO) {
			return err // the disk is at fault, not the tree
		}
		if err != nil {
			return format.Damagef("its extended attribute %q cannot be set: %v", x.Name, err)
		}
	}
	if !e.Is(format.TypeSymlink) { // chmod would follow it
		if err := unix.Fchmodat(dir, name, e.Mode&^format.TypeMask, 0); err != nil {
			return err
		}
	}
	t := unix.Timespec{Sec: e.Seconds, Nsec: e.Nanos}
	return unix.UtimesNanoAt(dir, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}
