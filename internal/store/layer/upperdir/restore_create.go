//go:build linux

package upperdir

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// createMissing creates the entries of the tree that removeDiffering has not kept.
func (r *restorer) createMissing(ctx context.Context) (err error) {
	root := r.stack.Upper
	r.space.reserve = r.Reserve
	r.files = fileWriters{tree: r.tree}
	r.current = currentDir{root: root}
	defer r.current.close()
	stagingName := rand.Text()
	r.staging, err = makeDir(root.Fd(), stagingName)
	if err != nil {
		return format.FileError("create a directory for hard links", err)
	}
	defer unix.Close(r.staging)

	entries := r.tree.Scan(ctx, "")
	top := entries.Pop()
	if top == nil {
		return entries.Err
	}
	if err := r.space.add(format.DiskUsage(top)); err != nil {
		return err
	}
	r.noteChange(top)
	if err := r.passOverSkipped(entries, top); err != nil {
		return err
	}
	if err := r.addAll(ctx, entries); err != nil {
		return err
	}
	if err := r.dirs.LeaveAll(r.finishDir); err != nil {
		return err
	}
	if err := root.RemoveAll(ctx, stagingName); err != nil {
		return format.FileError("remove the directory for hard links", err)
	}
	r.localize(top)
	err = setAttributes(root.Fd(), ".", top)
	return format.PathError("restore", "", err)
}

// addAll adds the entries beneath the root.
func (r *restorer) addAll(ctx context.Context, entries *format.Stream) (err error) {
	// A damaged file must be left out before its further names are linked, and before its directory gets its time.
	if r.OnDamage == nil {
		ctx = r.files.start(ctx)
		defer func() { err = r.files.wait(ctx, err) }()
	}
	return entries.Each(func(e *format.Entry) error {
		if err := r.passOverSkipped(entries, e); err != nil {
			return err
		}
		return r.add(ctx, e)
	})
}

// passOverSkipped sets the change of the latest of entries. If that is a skipped directory, it only counts what is in it.
func (r *restorer) passOverSkipped(entries *format.Stream, e *format.Entry) error {
	kept := r.keptAs(e)
	e.Change = min(kept.change, format.Unchanged)
	if kept.change != format.Skipped {
		return nil
	}
	entries.Skip(e.Key)
	r.addProgress(kept.bytes)
	return r.space.add(kept.diskBytes)
}

// restorer creates each entry by its name, exclusively, in a directory that it has opened without following a
// symlink. No path of a tree can therefore lead outside.
type restorer struct {
	RestoreOptions
	stack Stack
	tree  *format.Reader
	owner format.OwnerMap
	index *index // may be nil
	// survey is the zero value if the restore visits every entry.
	survey survey
	links  changingLinks
	// kept has the entries that the directory has already, by the digests of their keys.
	kept  *table.Map[pack.Digest, keptEntry]
	files fileWriters
	// hasLeftOut is true once OnDamage has been called.
	hasLeftOut bool
	space      reservation
	// dirs holds the unfinished directories beneath the root.
	dirs    format.Parents[*format.Entry]
	current currentDir
	// restored is the bytes of data for Progress.
	restored int64
	// staging is a directory with one more name for each file with hard links, named after its link number.
	// The further names are linked from there, so that no table of paths grows in memory.
	staging int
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
	err = r.addEntry(ctx, parent, e)
	if r.OnDamage == nil || !errors.Is(err, layer.ErrDamaged) {
		return err
	}
	r.hasLeftOut = true
	r.OnDamage(e.DisplayPath())
	key, _ := e.ReportedKey()
	return format.PathError("leave out", key, r.leaveOut(ctx, parent, e))
}

func (r *restorer) addEntry(ctx context.Context, parent restoredDir, e *format.Entry) (err error) {
	if e.Is(format.TypeLost) {
		return e.Damage()
	}
	if err := r.space.add(format.DiskUsage(e)); err != nil {
		return err
	}
	r.localize(e)
	if e.IsDir() || e.Change != format.Unchanged {
		r.noteChange(e)
	}
	switch {
	case e.IsDir():
		err = r.addDir(parent.fd, e)
	case e.Change == format.Unchanged:
		r.addProgress(e.Stored.Data)
		err = r.stage(parent.fd, e)
	case e.Is(format.TypeWhiteout):
		err = r.addWhiteout(parent.fd, e.Name())
	case e.Repeated:
		err = r.addLink(parent.fd, e)
	default:
		err = r.addFile(ctx, parent.fd, e)
	}
	return explainRestore(e, err)
}

func (r *restorer) addDir(dir int, e *format.Entry) error {
	if e.Change != format.Unchanged {
		if err := unix.Mkdirat(dir, e.Name(), 0o700); err != nil {
			return err
		}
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
func (r *restorer) addFile(ctx context.Context, dir int, e *format.Entry) error {
	if err := r.create(ctx, dir, e); err != nil {
		return err
	}
	return r.stage(dir, e)
}

// stage gives a file with hard links one more name, from which the others are linked.
func (r *restorer) stage(dir int, e *format.Entry) error {
	if e.Link == 0 || !r.links.changes(uint32(e.Link)) {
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

func (r *restorer) create(ctx context.Context, dir int, e *format.Entry) (err error) {
	switch e.Mode & format.TypeMask {
	case format.TypeFile:
		return r.createFile(ctx, dir, e)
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

func (r *restorer) createFile(ctx context.Context, dir int, e *format.Entry) error {
	fd, err := unix.Openat(dir, e.Name(), unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	return r.files.add(ctx, fd, e, r.addProgress)
}

func (r *restorer) addProgress(bytes int64) {
	const step = 1 << 20
	isNewStep := (r.restored+bytes)/step > r.restored/step
	r.restored += bytes
	isComplete := r.restored == r.tree.Header.Bytes
	isDue := isNewStep || isComplete
	if isDue && r.Progress != nil {
		r.Progress(r.restored, r.tree.Header.Bytes)
	}
}
