package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// This file makes the SDK's calls for files agree with commands. sandboxd appends any path to the directory to which it is
// confined, even an absolute one, and replaces a symlink whose target is missing. In a root, that directory is rootfs.BindDir,
// where an absolute symlink leads outside, and sandboxd does not run as the image's USER. Its confinement alone protects the
// keys, because a path can change after the plan.

// filesCall is a call for files that the client is about to make.
type filesCall struct {
	paths    []string
	noFollow bool // it acts on a symlink itself
}

// filesPlan instructs the client.
type filesPlan struct {
	// Paths are absolute, and replace those of the call.
	Paths []string `json:"paths"`
	// Chown are the arguments of the `runtime chown` that must follow if the call creates its last path.
	Chown []string `json:"chown,omitempty"`
	// Mode is that of the regular file at the last path, in octal. Without it, sandboxd replaces any file with one of 0644.
	Mode string `json:"mode,omitempty"`
	// Denied is one of Paths that a command could not use in this way. The client must then not make the call.
	Denied string `json:"denied,omitempty"`
}

// planInRoot is for a call whose workdir is the root. Relative paths start from dir.
func (c filesCall) planInRoot(dir string, creator account) (filesPlan, error) {
	isCovered, err := coveredInRoot()
	if err != nil {
		return filesPlan{}, err
	}
	plan, err := c.plan("/", dir, creator)
	if err != nil {
		return filesPlan{}, err
	}
	for _, path := range plan.Paths {
		if isCovered(path) {
			return filesPlan{}, cmdline.Usage(fmt.Errorf("%q is %w", path, errCovered), "for /run, /etc/hosts and other mounts, use a command")
		}
	}
	return plan, nil
}

var errCovered = errors.New("outside the root's filesystem")

// coveredInRoot returns a test for a path without symlinks that is in another mount. Beneath rootfs.BindDir, such a path
// leads to what that mount hides from commands.
func coveredInRoot() (func(path string) bool, error) {
	table, err := mnt.ReadMountinfo("/proc/self/mountinfo")
	if err != nil {
		return nil, fmt.Errorf("read the mount table: %w", err)
	}
	return func(path string) bool {
		return slices.ContainsFunc(table, func(m mnt.Mount) bool {
			return m.Point != "/" && m.Point != rootfs.GatewayParent && mnt.Within(m.Point, path)
		})
	}, nil
}

// planInWorkdir is for a call whose workdir is another mount, at dir.
func (c filesCall) planInWorkdir(dir string, creator account) (filesPlan, error) {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return filesPlan{}, err
	}
	return c.plan(dir, dir, creator)
}

// plan resolves the paths as a command in dir would, and refuses those that lead outside workdir.
func (c filesCall) plan(workdir, dir string, creator account) (filesPlan, error) {
	var plan filesPlan
	for _, path := range c.paths {
		absolute := path
		if !filepath.IsAbs(path) {
			absolute = dir + "/" + path // Join would apply ".." before the symlinks
		}
		var r resolver
		resolved, top := r.resolve(absolute, c.noFollow)
		switch {
		case r.symlinks > maxSymlinks:
			return filesPlan{}, cmdline.Usage(fmt.Errorf("%q has too many levels of symlinks", path), "delete the symlink that loops")
		case !utf8.ValidString(resolved): // JSON would turn it into another name
			return filesPlan{}, cmdline.Usage(fmt.Errorf("%q leads to a name that is not UTF-8", path), "use a command")
		case !mnt.Within(workdir, resolved):
			return filesPlan{}, cmdline.Usage(fmt.Errorf("%q leads to %q, which is outside the workdir %s", path, resolved, workdir),
				"pass a path in the workdir, or use a command")
		case c.noFollow && resolved == workdir: // sandboxd would delete all files, and then report a refusal
			return filesPlan{}, cmdline.Usage(fmt.Errorf("%q is the workdir itself", path), "name a path in it, or use a command")
		case len(plan.Paths) > 0 && strings.HasSuffix(path, "/") && !isDir(plan.Paths[0]): // sandboxd would drop the slash
			return filesPlan{}, cmdline.Usage(fmt.Errorf("the destination %q names a directory", path), "add the file's name to it")
		}
		plan.Paths = append(plan.Paths, resolved)
		plan.Chown = chownArguments(workdir, top, creator)
		plan.Mode = modeOf(resolved)
	}
	return plan, nil
}

func isDir(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir()
}

// modeOf returns filesPlan.Mode.
func modeOf(path string) string {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	return fmt.Sprintf("%04o", info.Mode().Perm())
}

// maxSymlinks is the limit of path_resolution(7).
const maxSymlinks = 40

// resolver resolves one path. Unlike filepath.EvalSymlinks, it also follows a symlink whose target is missing, as a write does.
type resolver struct {
	symlinks int // that it has met; above maxSymlinks, its result is meaningless
}

// resolve returns an absolute path without symlinks. top is its first missing directory, or else the same path.
func (r *resolver) resolve(path string, noFollow bool) (resolved, top string) {
	dir, name := filepath.Split(strings.TrimRight(path, "/"))
	if name == "" {
		return "/", "/"
	}
	parent, top := r.resolve(dir, false)
	resolved = filepath.Join(parent, name)
	if _, err := os.Lstat(parent); err != nil {
		return resolved, top
	}
	target, err := os.Readlink(resolved)
	if err != nil || noFollow {
		return resolved, resolved
	}
	if r.symlinks++; r.symlinks > maxSymlinks {
		return resolved, resolved
	}
	if !filepath.IsAbs(target) {
		target = parent + "/" + target
	}
	return r.resolve(target, false)
}

// chownArguments returns filesPlan.Chown. A new file is for its creator, and one that sandboxd replaces keeps its owner.
func chownArguments(workdir, path string, creator account) []string {
	uid, gid := creator.Uid, creator.Gid
	if old, err := os.Lstat(path); err == nil {
		if old.IsDir() {
			return nil
		}
		stat := old.Sys().(*syscall.Stat_t)
		uid, gid = int(stat.Uid), int(stat.Gid)
	}
	relative, err := filepath.Rel(workdir, path)
	isOwnerAlready := uid == os.Getuid() && gid == os.Getgid()
	if err != nil || isOwnerAlready || os.Getuid() != 0 {
		return nil
	}
	return []string{fmt.Sprintf("%d:%d", uid, gid), relative}
}

func newRuntimeChown(o *options) *cobra.Command {
	return &cobra.Command{
		Use:              "chown UID:GID PATH",
		Short:            "Change the owner of what sandboxd has created at a path of its workdir",
		Hidden:           true, // only the client needs it
		Args:             cobra.ExactArgs(2),
		PersistentPreRun: o.runAsTool,
		RunE: func(_ *cobra.Command, args []string) error {
			var uid, gid int
			if _, err := fmt.Sscanf(args[0], "%d:%d", &uid, &gid); err != nil {
				return fmt.Errorf("read the owner %q: %w", args[0], err)
			}
			workdir, err := os.OpenRoot(filepath.Join(os.Getenv(stateDirVariable), filesLinkName))
			if err != nil {
				return err
			}
			defer workdir.Close()
			return chownTree(workdir, args[1], uid, gid)
		},
	}
}

// chownTree follows no symlink at or beneath path. It ignores what a command has removed meanwhile.
func chownTree(workdir *os.Root, path string, uid, gid int) error {
	chown := func(name string, _ fs.DirEntry, err error) error {
		if err == nil {
			err = workdir.Lchown(name, uid, gid)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	if info, err := workdir.Lstat(path); err != nil || !info.IsDir() {
		return chown(path, nil, err)
	}
	return fs.WalkDir(workdir.FS(), path, chown)
}
