package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

const (
	// linkInterval is the longest time between two reads of the status file, for the container's lifetime.
	linkInterval = 250 * time.Millisecond
	// maxTargetDepth is the number of path segments that a target can have.
	maxTargetDepth = 3
)

func newLink(o *options) *cobra.Command {
	var home string
	var background bool
	cmd := &cobra.Command{
		Use:   "link",
		Short: "Keep a symlink in the home directory for each mount",
		Long: `Keep a symlink in the home directory for each mount: ~/datasets/penguins points to
/mnt/datalayer/datasets/penguins. The link is created and removed with its mount, and
its parent directories are created if needed. An existing file, directory or other link
of that name is left alone. If the home directory is itself a mount, the command fails
when another volume, such as a VOLUME of the image, hides it or a part of it.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if home == "" {
				home = os.Getenv("HOME")
			}
			l := linker{volume: o.volume, home: home, createdDirs: map[string]bool{}}
			if l.home == "" {
				return cmdline.Usage(errors.New("$HOME is not set"), "set it, or pass --home")
			}
			// A mounted home that is not writable is no error. This may be a postStart hook, whose failure would
			// keep the user out of the container in which they could fix the mode.
			if err := unix.Access(l.home+"/", unix.W_OK|unix.X_OK); err != nil && !l.isMounted() {
				return cmdline.WithHint(fmt.Errorf("cannot create links in %s: %w", l.home, err), "set $HOME or --home to a directory that this user can write to")
			}
			if err := l.checkHomeIsVisible(); err != nil {
				return err
			}
			if background {
				return l.daemonize()
			}
			l.run(cmd.Context(), cmd.ErrOrStderr())
			return nil
		},
	}
	cmd.Flags().StringVar(&home, "home", "", "the home `directory`, instead of $HOME")
	cmd.Flags().BoolVar(&background, "background", false, "check both directories, then run in the background")
	return cmd
}

// linker maintains the symlinks home/TARGET -> volume/TARGET. It never accesses a mount, which would
// block if its storage is dead.
type linker struct {
	volume, home string
	createdDirs  map[string]bool // the parent directories that this process has created
}

// isMounted reports whether the home directory is in the volume, and so outlives the container.
func (l linker) isMounted() bool { return strings.HasPrefix(l.home, l.volume+"/") }

// checkHomeIsVisible fails if the container runtime has mounted something at or beneath a mounted home. What the user
// saves there would end with the Pod.
func (l linker) checkHomeIsVisible() error {
	if !l.isMounted() {
		return nil
	}
	table, err := mnt.ReadMountinfo("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	if point := hidingMount(table, l.volume, filepath.Clean(l.home)); point != "" {
		err := fmt.Errorf("a volume at %s hides the files of the home %s", point, l.home)
		return cmdline.WithHint(err, "rebuild the image without a VOLUME at that path")
	}
	return nil
}

// hidingMount returns the point of a mount at or beneath home that the node agent has not made, or "". The node agent
// mounts only onto the volume itself, and gVisor shows none of those mounts.
func hidingMount(table []mnt.Mount, volume, home string) string {
	for _, m := range table {
		isOnVolume := slices.ContainsFunc(table, func(parent mnt.Mount) bool {
			return parent.ID == m.Parent && parent.Point == volume && parent.FSType != "9p"
		})
		if strings.HasPrefix(m.Point+"/", home+"/") && !isOnVolume {
			return m.Point
		}
	}
	return ""
}

// daemonize re-executes the binary in a new session without this process's output streams, because
// a container runtime waits until those are closed.
func (l linker) daemonize() error {
	cmd := exec.Command(os.Args[0], "link", "--volume", l.volume, "--home", l.home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}

// run creates and removes links as mounts appear and disappear, until ctx is done. It continues after
// errors: a full disk may have space at the next change.
func (l linker) run(ctx context.Context, stderr io.Writer) {
	var previous []string
	if !l.isMounted() { // the links in a mounted home may belong to another Pod
		previous = l.findLinks(".") // such as those in a restored container
	}
	hasUpdated := false
	for status, err := range watchStatus(ctx, l.volume, linkInterval) {
		isUnchanged := hasUpdated && slices.Equal(status.Mounted, previous)
		if err != nil || isUnchanged {
			continue
		}
		err := l.update(previous, status.Mounted)
		cmdline.Print(stderr, err, cmdline.Hint)
		previous = status.Mounted
		hasUpdated = true
	}
}

// update removes the links of the previous targets that are no longer mounted, and creates those of the mounted
// ones. It tries all of them, and returns all errors.
func (l linker) update(previous, mounted []string) error {
	var errs []error
	for _, target := range previous {
		if !slices.Contains(mounted, target) {
			errs = append(errs, l.remove(target))
		}
	}
	for _, target := range mounted {
		errs = append(errs, l.create(target))
	}
	return errors.Join(errs...)
}

// findLinks returns the targets that have a link below dir, which is relative to the home directory.
func (l linker) findLinks(dir string) (targets []string) {
	entries, _ := os.ReadDir(filepath.Join(l.home, dir)) // no link was created in an unreadable directory
	for _, entry := range entries {
		name := filepath.Join(dir, entry.Name())
		depth := strings.Count(name, "/") + 1
		isHidden := strings.HasPrefix(entry.Name(), ".")
		switch {
		case entry.Type() == fs.ModeSymlink && l.isLinked(name):
			targets = append(targets, name)
		case entry.IsDir() && !isHidden && depth < maxTargetDepth:
			targets = append(targets, l.findLinks(name)...)
		}
	}
	return targets
}

func (l linker) isLinked(target string) bool {
	dest, _ := os.Readlink(filepath.Join(l.home, target)) // "" if it is not a symlink
	return dest == filepath.Join(l.volume, target)
}

// create creates the link for a target, unless its name is taken or its mount is the home directory.
func (l linker) create(target string) error {
	link := filepath.Join(l.home, target)
	dest := filepath.Join(l.volume, target)
	if strings.HasPrefix(l.home+"/", dest+"/") {
		return nil
	}
	l.createParents(target)
	if err := os.Symlink(dest, link); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// createParents creates the missing parent directories of a target's link. Creating the link reports a failure.
func (l linker) createParents(target string) {
	for i, c := range target {
		if c != '/' {
			continue
		}
		dir := filepath.Join(l.home, target[:i])
		if err := os.Mkdir(dir, 0o777); err == nil {
			l.createdDirs[dir] = true
		}
	}
}

// remove removes the link for a target, and those of its parents that create made and that are empty.
func (l linker) remove(target string) error {
	link := filepath.Join(l.home, target)
	if !l.isLinked(target) {
		return nil
	}
	if err := unix.Unlink(link); err != nil { // os.Remove would also remove an empty directory
		return fmt.Errorf("remove the link %s: %w", link, err)
	}
	for dir := filepath.Dir(link); l.createdDirs[dir]; dir = filepath.Dir(dir) {
		if err := unix.Rmdir(dir); err != nil {
			break // it is not empty
		}
		delete(l.createdDirs, dir)
	}
	return nil
}
