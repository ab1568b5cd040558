package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"slices"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
)

// launch is the first process of a container of the root image. It uses no file of the mount, so that can be rewound.
func launch(ctx context.Context, volume string, argv []string, log io.Writer) error {
	table, err := mnt.ReadMountinfo("/proc/self/mountinfo")
	if err != nil {
		return fmt.Errorf("read the mount table: %w", err)
	}
	if err := checkTemplate(volume, table); err != nil {
		return err
	}
	var command *exec.Cmd
	if len(argv) > 0 {
		command = exec.Command(argv[0], argv[1:]...)
		if _, err := exec.LookPath(argv[0]); err != nil {
			return cmdline.WithHint(err, "start a program of the root through `"+binaryName+" exec --`, which waits for the mount")
		}
	}
	if runsInGVisor() {
		allowed, err := nest()
		if err != nil {
			return err
		}
		return supervise(ctx, command, allowed, func() error { return followRoot(ctx, pivot.Volumes(table), log) })
	}
	if err := os.Chdir(rootfs.LauncherDir); err != nil { // a pivot would move a working directory of "/" into the root
		return err
	}
	return supervise(ctx, command, boundingSet(), func() error {
		warn(log, awaitRoot(ctx, volume)) // for `kubectl exec`: other commands fill /run themselves
		return nil
	})
}

// checkTemplate finds the mistakes of a Pod's template while the Pod is still in its pool.
func checkTemplate(volume string, table []mnt.Mount) error {
	if err := checkRootContainer(); err != nil {
		return err
	}
	// A container that restarts can be in its root before it gets here.
	if err := pivot.CheckRootImage(); err != nil && !isInRoot() {
		return cmdline.Usage(fmt.Errorf("%w, and what is written there would be lost", err), "set securityContext.readOnlyRootFilesystem: true")
	}
	if volume != grant.DefaultMountPath {
		return cmdline.Usage(fmt.Errorf("a root cannot come from %s", volume), "mount the gateway volume at "+grant.DefaultMountPath)
	}
	isInTheWay := func(m mnt.Mount) bool { return m.Point == rootfs.GatewayParent || m.Point == rootfs.LauncherDir }
	if i := slices.IndexFunc(table, isInTheWay); i >= 0 && !isInRoot() {
		return cmdline.Usage(fmt.Errorf("a root cannot keep a volume at %s", table[i].Point), "change its mountPath")
	}
	for _, dir := range []string{rootfs.StateDir, runDir} {
		if err := unix.Access(dir, unix.W_OK); err != nil {
			return cmdline.Usage(fmt.Errorf("write to %s: %w", dir, err), "mount an emptyDir there")
		}
	}
	if runsInGVisor() {
		return checkGVisor(table)
	}
	uids, err := user.CurrentProcessUIDMap()
	if err != nil {
		return fmt.Errorf("read the mapping of user IDs: %w", err)
	}
	if isNodeNamespace := len(uids) == 1 && uids[0].Count == math.MaxUint32; isNodeNamespace {
		return cmdline.Usage(errors.New("a root needs a user namespace or gVisor"), "set hostUsers: false, or the runtimeClassName of gVisor")
	}
	return nil
}

func checkGVisor(table []mnt.Mount) error {
	isReadOnlyGateway := func(m mnt.Mount) bool { return m.Point == grant.DefaultMountPath && m.Flags&mnt.ReadOnly != 0 }
	if slices.ContainsFunc(table, isReadOnlyGateway) {
		return cmdline.Usage(errors.New("under gVisor, the root would be read-only"), "remove readOnly from the volumeMount of the gateway volume")
	}
	return nil
}

// warn prints a problem that stops nothing, unless it is nil.
func warn(log io.Writer, problem error) {
	if problem != nil {
		fmt.Fprintf(log, "warning: %s\nhint: %s\n", cmdline.Sanitize(problem.Error()), cmdline.Hint(problem))
	}
}
