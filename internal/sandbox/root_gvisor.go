package sandbox

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"syscall"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
)

// gVisor keeps a container's mounts in its own kernel, where the node agent cannot change them. So the launcher pivots. It
// gains the right to do so in a nested user namespace, in which every ID maps to itself. It must move its own process
// there, because `kubectl exec` gets the mount namespace of process 1.

const (
	// capabilitiesVariable is set once the launcher is in that namespace. It holds the Pod's bounding set, as a bit mask.
	capabilitiesVariable = "NODE_MOUNTS_POD_CAPABILITIES"
	// namespaceFD passes the namespace to joinNamespace. Go's runtime uses only lower numbers.
	namespaceFD = 100
	// elfEntryOffset is that of e_entry in the header of a 64-bit ELF file; see elf(5).
	elfEntryOffset = 24
)

// runsInGVisor relies on the type that gVisor reports for every volume.
func runsInGVisor() bool {
	var volume unix.Statfs_t
	return unix.Statfs(grant.DefaultMountPath, &volume) == nil && volume.Type == unix.V9FS_MAGIC
}

// capabilities is a bit mask, in which bit N is set for the capability N.
type capabilities uint64

func boundingSet() (set capabilities) {
	for capability := range uintptr(64) {
		if isSet, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, capability, 0, 0, 0); isSet == 1 { // it fails for an unknown one
			set |= 1 << capability
		}
	}
	return set
}

// limitChildren keeps the programs that the calling thread starts from getting any capability outside the set.
func (set capabilities) limitChildren() error {
	excess := boundingSet() &^ set
	for capability := range uintptr(64) {
		if excess&(1<<capability) == 0 {
			continue
		}
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); err != nil {
			return fmt.Errorf("drop the capability %d: %w", capability, err)
		}
	}
	return nil
}

// nest starts this program again in the nested namespaces, unless it is there already. Then it returns the Pod's
// capabilities.
func nest() (capabilities, error) {
	mask, isNested := os.LookupEnv(capabilitiesVariable)
	if !isNested {
		return 0, cmdline.Usage(fmt.Errorf("under gVisor, a root needs a nested user namespace: %w", restartNested()),
			"set runAsUser: 0, keep the capabilities SETUID, SETGID and SETFCAP, and run runsc without oci-seccomp")
	}
	set, err := strconv.ParseUint(mask, 10, 64)
	return capabilities(set), errors.Join(err, unix.Close(namespaceFD), os.Unsetenv(capabilitiesVariable))
}

// joinNamespace is an entry point, and cannot be called. It joins the user namespace at namespaceFD, creates a mount
// namespace, and executes argv[0] with the same arguments. After a failure, it exits with the errno.
func joinNamespace() //nolint:unused // only the assembly refers to it

// joinNamespaceAddress returns the address of its first instruction.
func joinNamespaceAddress() uint64

// restartNested returns only after a failure. A process can join a user namespace only while it runs a single thread, and
// so only before Go's runtime starts. Therefore it executes a copy of this program whose entry point is joinNamespace.
func restartNested() error {
	namespace, err := newIdentityNamespace()
	if err != nil {
		return err
	}
	defer namespace.Close()
	if err := unix.Dup3(int(namespace.Fd()), namespaceFD, 0); err != nil {
		return os.NewSyscallError("dup3", err)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	program, err := os.ReadFile(self)
	if err != nil {
		return err
	}
	binary.NativeEndian.PutUint64(program[elfEntryOffset:], joinNamespaceAddress())
	fd, err := unix.MemfdCreate(binaryName, unix.MFD_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("memfd_create", err)
	}
	copied := os.NewFile(uintptr(fd), fmt.Sprint("/proc/self/fd/", fd))
	defer copied.Close()
	if _, err := copied.Write(program); err != nil {
		return err
	}
	env := append(os.Environ(), fmt.Sprintf("%s=%d", capabilitiesVariable, boundingSet()))
	return os.NewSyscallError("execve", syscall.Exec(copied.Name(), append([]string{self}, os.Args[1:]...), env))
}

func newIdentityNamespace() (*os.File, error) {
	toItself := func(ranges []user.IDMap) (identity []syscall.SysProcIDMap) {
		for _, r := range ranges {
			identity = append(identity, syscall.SysProcIDMap{ContainerID: int(r.ID), HostID: int(r.ID), Size: int(r.Count)})
		}
		return identity
	}
	uids, uidErr := user.CurrentProcessUIDMap()
	gids, gidErr := user.CurrentProcessGIDMap()
	if err := errors.Join(uidErr, gidErr); err != nil {
		return nil, err
	}
	return mnt.NewUserNamespace(toItself(uids), toItself(gids))
}

// followRoot keeps the container in the root that the status file names, until ctx ends. If it fails, the container must
// exit, and the next one starts in the root image again. That happens if a process uses a root that has been cut off,
// because gVisor then detaches all mounts on it.
func followRoot(ctx context.Context, volumes []string, log io.Writer) error {
	rootImage, err := os.Open("/")
	if err != nil {
		return err
	}
	defer rootImage.Close()
	if err := os.Chdir(grant.DefaultMountPath); err != nil { // the status file then stays readable, whatever becomes of "/"
		return err
	}
	var current string
	var wasMounted bool
	for status, readErr := range watchStatus(ctx, ".", waitInterval) {
		if readErr != nil {
			continue
		}
		isMounted := slices.Contains(status.Mounted, rootfs.Target)
		// An access to rootfs.Path during a resize makes gVisor detach the root's mounts too.
		isBroken := current != "" && isMounted && !wasMounted && !isInRoot()
		wasMounted = isMounted
		isOutdated := current != "" && status.Root != current
		if isOutdated || isBroken {
			if err := pivot.Leave(rootImage); err != nil {
				return cmdline.WithHint(fmt.Errorf("leave the root, which was unmounted while it was in use: %w", err), "kubelet restarts the container")
			}
			current = ""
		}
		if isMounted && status.Root != current {
			if err := pivot.Enter(volumes); err != nil {
				return cmdline.WithHint(fmt.Errorf("enter the root: %w", err), "if that is about a path of the root, rewind the workspace, or repair it at another target")
			}
			current = status.Root
			warn(log, fillRunOnce())
		}
	}
	return nil
}
