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

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// This file makes the SDK's calls for files agree with the commands of a root. sandboxd is confined to rootfs.BindDir, where
// an absolute symlink leads outside, and it does not run as the image's USER. That confinement alone protects the keys.

// filesCall is a call for files that the client is about to make.
type filesCall struct {
	paths    []string
	noFollow bool // it acts on a symlink itself
}

// filesPlan instructs the client.
type filesPlan struct {
	// Paths replace those of the call.
	Paths []string `json:"paths"`
	// Chown are the arguments of the `runtime chown` that must follow if the call creates its last path.
	Chown []string `json:"chown,omitempty"`
	// Mode is that of the regular file at the last path, in octal. Without it, sandboxd replaces any file with one of 0644.
	Mode string `json:"mode,omitempty"`
}

// planInRoot is for a call whose workdir is the root. Relative paths start from dir.
func (c filesCall) planInRoot(dir string, creator account) (plan filesPlan, _ error) {
	table, err := mnt.ReadMountinfo("/proc/self/mountinfo")
	if err != nil {
		return plan, fmt.Errorf("read the mount table: %w", err)
	}
	for _, path := range c.paths {
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		resolved, top := resolve(filepath.Clean(path), c.noFollow)
		covers := func(m mnt.Mount) bool {
			return m.Point != "/" && m.Point != rootfs.GatewayParent && mnt.Within(m.Point, resolved)
		}
		if slices.ContainsFunc(table, covers) { // sandboxd would use what that mount hides from commands
			return plan, cmdline.Usage(fmt.Errorf("%s is outside the root's filesystem", resolved), "for /run, /etc/hosts and other mounts, use a command")
		}
		plan.Paths = append(plan.Paths, resolved)
		plan.Chown = chownArguments("/", top, creator)
		plan.Mode = modeOf(resolved)
	}
	return plan, nil
}

// planInWorkdir is for a call whose workdir is another mount, at dir. sandboxd resolves its paths correctly.
func (c filesCall) planInWorkdir(dir string, creator account) filesPlan {
	last := c.paths[len(c.paths)-1]
	resolved, top := resolve(filepath.Join(dir, strings.TrimPrefix(last, dir+"/")), c.noFollow)
	return filesPlan{Paths: c.paths, Chown: chownArguments(dir, top, creator), Mode: modeOf(resolved)}
}

// modeOf returns filesPlan.Mode.
func modeOf(path string) string {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	return fmt.Sprintf("%04o", info.Mode().Perm())
}

// resolve returns an absolute path without symlinks, as far as it exists. top is its first missing directory, or else the
// same path.
func resolve(path string, noFollow bool) (resolved, top string) {
	if path == "/" {
		return path, path
	}
	if target, err := filepath.EvalSymlinks(path); err == nil && !noFollow {
		return target, target
	}
	parent, top := resolve(filepath.Dir(path), false)
	resolved = filepath.Join(parent, filepath.Base(path))
	if _, err := os.Lstat(parent); err != nil {
		return resolved, top
	}
	return resolved, resolved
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
