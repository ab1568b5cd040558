package pivot

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// The helper is the node agent's own binary, which nsenter(1) starts as root of the Pod's user namespace. A Go program
// cannot join that itself, because it always runs several threads. So from its first instruction, the helper is an
// unprivileged user of the node. It does not join the Pod's PID namespace, so the tenant can neither see nor trace it.

// The helper's first argument.
const (
	enterCommand = "pivot-enter"
	leaveCommand = "pivot-leave"
)

// The descriptors that the helper inherits.
const (
	programFD = 3 + iota
	userNamespaceFD
	mountNamespaceFD
	rootFD // only for enterCommand
)

// Container holds the namespaces of a container that runs the root image. UserNamespace must be the Pod's own: in one
// that the tenant has created, the tenant could clear the flags of the root.
type Container struct{ UserNamespace, MountNamespace *os.File }

// Enter attaches root in the container, which must be in the root image, and makes it the container's root. volumes is
// the result of [Volumes]. The helper is killed when ctx ends.
func (c Container) Enter(ctx context.Context, root mnt.Detached, volumes []string) error {
	dir, err := root.Root()
	if err != nil {
		return err
	}
	defer dir.Close()
	// The kernel honors setuid bits only for processes in this mount's namespace, and only for the IDs of their Pod.
	if err := unix.MountSetattr(dir.Fd(), "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_NOSUID}); err != nil {
		return os.NewSyscallError("mount_setattr", err)
	}
	fd, err := unix.FcntlInt(uintptr(dir.Fd()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	file := os.NewFile(uintptr(fd), "root")
	defer file.Close()
	return c.runHelper(ctx, file, append([]string{enterCommand}, volumes...))
}

// Leave returns the container to the root image. It also cleans up after a helper that was killed.
func (c Container) Leave(ctx context.Context) error {
	return c.runHelper(ctx, nil, []string{leaveCommand})
}

func (c Container) runHelper(ctx context.Context, root *os.File, args []string) error {
	program, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer program.Close()
	inherited := func(fd int) string { return fmt.Sprint("/proc/self/fd/", fd) }
	cmd := exec.CommandContext(ctx, "nsenter", append([]string{"--user=" + inherited(userNamespaceFD), "--", inherited(programFD)}, args...)...)
	cmd.Env = []string{} // the node agent's may contain credentials
	cmd.Dir = "/"
	cmd.ExtraFiles = []*os.File{program, c.UserNamespace, c.MountNamespace, root}
	output, err := cmd.CombinedOutput()
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("the helper was killed: %w", ctx.Err())
	case len(output) == 0:
		return fmt.Errorf("running the helper: %w", err)
	}
	firstLine, _, _ := strings.Cut(string(output), "\n")
	return errors.New(firstLine)
}

// Main runs the helper if args are its arguments. The program must call it first, and exit with code if ours is true.
func Main(args []string) (code int, ours bool) {
	if len(args) < 2 || !slices.Contains([]string{enterCommand, leaveCommand}, args[1]) {
		return 0, false
	}
	unix.Umask(0o022)
	err := withOwnDirectories(func() error {
		if err := unix.Setns(mountNamespaceFD, unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("setns", err)
		}
		if args[1] == leaveCommand {
			return leave()
		}
		return enter(args[2:])
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1, true
	}
	return 0, true
}

func enter(volumes []string) error {
	if err := checkLayout(volumes); err != nil {
		return fmt.Errorf("the container does not run the root image as the chart's pools with root: true do: %w", err)
	}
	if err := unix.MoveMount(rootFD, "", unix.AT_FDCWD, rootfs.StagingDir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return os.NewSyscallError("move_mount", err)
	}
	// The gateway volume is moved. A copy would be detached with the root, and the kernel would then no longer report a grant
	// as busy whose files were opened through it.
	if err := pivotIntoStaging(volumes, unix.MS_MOVE); err != nil {
		return errors.Join(err, clearStaging())
	}
	return nil
}

// checkLayout makes sure that the source of every mount is a plain directory of the read-only image, or a whole volume on
// one. The Pod's author chooses that image, and with a symlink could get a copy of a grant, or /proc without its masks.
func checkLayout(volumes []string) error {
	directories := rootfs.MountPoints()
	for _, point := range append([]string{grant.DefaultMountPath, procDir}, volumes...) {
		if _, isMount := openMount(unix.AT_FDCWD, point); !isMount {
			return fmt.Errorf("%s is not a mount point", point)
		}
		directories = append(directories, path.Dir(point))
	}
	for _, dir := range directories {
		how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY, Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV}
		if _, err := unix.Openat2(unix.AT_FDCWD, dir, how); err != nil {
			return fmt.Errorf("%s is not a plain directory of its image: %w", dir, err)
		}
	}
	return CheckRootImage()
}

// openMount opens name without following any symlink, and reports whether it is the root of a mount. The helper exits
// soon, so it closes no descriptor.
func openMount(dir int, name string) (fd int, isMount bool) {
	fd, err := unix.Openat2(dir, name, &unix.OpenHow{Flags: unix.O_PATH, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return -1, false
	}
	var info unix.Statx_t
	err = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &info)
	return fd, err == nil && info.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// leave succeeds only if the container ends up in a read-only image.
func leave() error {
	if launcherDir, hasEntered := openMount(unix.AT_FDCWD, rootfs.LauncherDir); hasEntered {
		if err := returnThrough(launcherDir); err != nil {
			return err
		}
	}
	if err := CheckRootImage(); err != nil {
		return err
	}
	return clearStaging()
}

// returnThrough uncovers the root image in the root's rootfs.LauncherDir, and pivots back into it.
func returnThrough(launcherDir int) error {
	if err := unix.Fchdir(launcherDir); err != nil {
		return os.NewSyscallError("fchdir", err)
	}
	if err := detach(path.Base(rootfs.HiddenDir)); err != nil {
		return err
	}
	rootImage, isMount := openMount(launcherDir, strings.TrimPrefix(rootfs.OldRoot, rootfs.LauncherDir+"/"))
	if !isMount {
		return fmt.Errorf("the root image is not at %s", rootfs.OldRoot)
	}
	return pivotBack(rootImage)
}

// clearStaging moves the gateway volume back into the root image, and detaches the rest.
func clearStaging() error {
	if gateway, wasMoved := openMount(unix.AT_FDCWD, rootfs.StagingDir+grant.DefaultMountPath); wasMoved {
		if err := unix.MoveMount(gateway, "", unix.AT_FDCWD, grant.DefaultMountPath, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return os.NewSyscallError("move_mount", err)
		}
	}
	return detach(rootfs.StagingDir)
}

// NeedsLeave reports whether the container with this mount table is in a root, or holds the remains of one.
func NeedsLeave(table []mnt.Mount) bool {
	return slices.ContainsFunc(table, func(m mnt.Mount) bool { return m.Point == rootfs.OldRoot || m.Point == rootfs.StagingDir })
}

// Binds describes the mounts that Container.Enter creates from a mount of the node. The first one is the root.
func Binds(node mnt.Record) []mnt.Record {
	flags := node.Flags &^ mnt.NoSUID
	return []mnt.Record{
		{Dev: node.Dev, Root: node.Root, Flags: flags},
		{Dev: node.Dev, Root: path.Join(node.Root, rootfs.GatewayParent), Flags: flags},
	}
}

// IsIn reports whether a mount of the node is the root of the container with this mount table.
func IsIn(table []mnt.Mount, node mnt.Record) bool {
	root := Binds(node)[0]
	return slices.ContainsFunc(table, func(m mnt.Mount) bool { return m.Point == "/" && root.Matches(m) })
}
