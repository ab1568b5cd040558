package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

const (
	// waitInterval is the longest time between two reads of the status file. Under gVisor it adds half
	// of this to the time until a mount is seen, and every warm Pod pays for each read.
	waitInterval = 50 * time.Millisecond
	// coveredTimeout is how long after statusfile.CoveredName the tree may take to appear.
	coveredTimeout = 2 * time.Second
	// defaultTimeout is how long an init container waits.
	defaultTimeout = 2 * time.Minute
)

func newWait(o *options) *cobra.Command {
	var timeout time.Duration
	var copyTo string
	cmd := &cobra.Command{
		Use:   "wait [TARGET...]",
		Short: "Wait until the agent has prepared the volume and mounted the targets",
		Long: `Wait until the node's agent has prepared the Pod's volume, and has mounted the targets.

Run it as an init container, before any other container that mounts the volume. Those
then never write to the bare emptyDir, also on a new node or after a reboot.

It also waits for the mounts that were requested together with a target, such as the others
of its MountBinding, until they are mounted or the request is corrected, and for the disk space
that the Pod reserves.

It fails with the agent's code if a target cannot be mounted. Under gVisor, a container
that has started before the agent must be restarted: wait fails once the agent is there,
so the Pod's restartPolicy must not be Never.`,
		Example: `  node-mounts-sandbox wait
  node-mounts-sandbox wait jovyan datasets/penguins`,
		RunE: func(cmd *cobra.Command, targets []string) error {
			if copyTo != "" {
				if err := copySelf(copyTo); err != nil {
					return cmdline.WithHint(fmt.Errorf("copy this binary: %w", err), "set --copy-to to the mountPath of a writable emptyDir")
				}
			}
			return waiter{volume: o.volume, targets: targets, timeout: timeout, log: cmd.ErrOrStderr()}.wait(cmd.Context())
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", defaultTimeout, "fail after this long; 0 waits forever")
	cmd.Flags().StringVar(&copyTo, "copy-to", "", "first copy this binary into a directory, for exec or link in another container")
	return cmd
}

// copySelf copies the running binary into dir.
func copySelf(dir string) error { return copyProgram("/proc/self/exe", dir, binaryName) }

func copyProgram(file, dir, name string) error {
	binary, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	return replaceFile(dir, name, binary, 0o755)
}

// replaceFile writes a file by a rename, because an init container may run again while the previous one is in use.
func replaceFile(dir, name string, content []byte, mode fs.FileMode) error {
	temp := filepath.Join(dir, "."+name)
	if err := os.WriteFile(temp, content, mode); err != nil {
		return err
	}
	if err := os.Chmod(temp, mode); err != nil { // regardless of the umask
		return err
	}
	return os.Rename(temp, filepath.Join(dir, name))
}

// waiter waits for the tree and for targets in it.
type waiter struct {
	volume  string
	targets []string
	timeout time.Duration // 0 means none
	log     io.Writer
}

// wait returns nil once all targets and the rest of their requests are mounted. It logs what is missing whenever that changes.
func (w waiter) wait(ctx context.Context) error {
	if err := w.validate(); err != nil {
		return err
	}
	started := time.Now()
	uncovered := started // when the volume was last seen without statusfile.CoveredName
	logged := ""
	for status, readErr := range watchStatus(ctx, w.volume, waitInterval) {
		isCovered := errors.Is(readErr, statusfile.ErrCovered)
		if isCovered && time.Since(uncovered) > coveredTimeout {
			return cmdline.WithHint(fmt.Errorf("%s: this container started before the agent, and does not see its mounts", grant.CodeStartedEarly),
				"kubelet restarts the container, unless the Pod's restartPolicy is Never")
		}
		if !isCovered && errors.Is(readErr, fs.ErrNotExist) {
			uncovered = time.Now()
		}
		missing, hint, err := w.assess(status, readErr)
		if err != nil {
			return err
		}
		if missing == "" {
			return nil
		}
		if w.timeout > 0 && time.Since(started) >= w.timeout {
			return cmdline.Timeout(fmt.Errorf("timed out after %s: %s", w.timeout, missing), hint)
		}
		if missing != logged {
			fmt.Fprintln(w.log, "waiting:", missing)
			logged = missing
		}
	}
	return errors.New("interrupted while waiting for mounts")
}

// assess interprets one read of the status file. It describes what is still missing, or returns "" if nothing is.
// hint is the advice in case the wait times out. An error means that waiting is futile.
func (w waiter) assess(status statusfile.Status, readErr error) (missing, hint string, err error) {
	switch {
	case errors.Is(readErr, statusfile.ErrCovered), errors.Is(readErr, fs.ErrNotExist):
		return "the agent has not prepared " + w.volume, noTreeHint, nil
	case readErr != nil:
		return "", "", fmt.Errorf("read the agent's status: %w", readErr)
	case status.Unreserved != "":
		return status.Unreserved, "the agent keeps retrying; delete the Pod to have it scheduled again", nil
	}
	missing, err = w.findMissing(status)
	return missing, notGrantedHint, err
}

const (
	noTreeHint = "see the Pod's events; check that the Pod has the gateway label, and with `node-mounts verify` " +
		"that its node has a ready agent that serves its namespace"
	notGrantedHint = "see the Pod's events for a mount that is slow or refused; otherwise grant the target, or check `kubectl get mountbindings -o wide`"
)

func (w waiter) validate() error {
	if w.timeout < 0 {
		return cmdline.Usage(errors.New("--timeout is negative"), "use 0 to wait forever")
	}
	for _, target := range w.targets {
		if m, err := grant.Clean(grant.Mount{Source: "any", Target: target}); err != nil || m.Target != target {
			return cmdline.Usage(fmt.Errorf("%s: %q is not a target", grant.CodeInvalidTarget, target),
				"write the target as in the grant, relative to the volume: jovyan, not /home/jovyan")
		}
	}
	return nil
}

// findMissing describes the targets that are not mounted yet. It returns "" if there are none, and ""
// with an error if one has failed.
func (w waiter) findMissing(status statusfile.Status) (string, error) {
	var missing []string
	for _, target := range w.targets {
		code := status.Failed[target]
		mounted := slices.Contains(status.Mounted, target)
		if code == "" && !mounted {
			code = status.Failed[grant.WholeSet]
		}
		// CodeHeld is about an earlier mount at this target.
		if code != "" && code != grant.CodeHeld && !code.Transient() {
			return "", mountError(target, code)
		}
		if !mounted {
			missing = append(missing, target)
		}
	}
	awaitsPivot := slices.Contains(w.targets, rootfs.Target) && isRootContainer() && !isInRoot()
	switch {
	case len(missing) == 0 && awaitsPivot:
		return errNotInRoot.Error(), nil
	case len(missing) == 0:
		return w.findIncomplete(status), nil
	case len(status.Mounted) == 0:
		return "not mounted: " + strings.Join(missing, ", "), nil
	}
	return fmt.Sprintf("not mounted: %s (mounted: %s)", strings.Join(missing, ", "), strings.Join(status.Mounted, ", ")), nil
}

// findIncomplete describes another mount that one of the targets was requested with, and that it has to wait for. It
// returns "" if there is none. A failure of that mount is not final, because its writer can correct the request.
func (w waiter) findIncomplete(status statusfile.Status) string {
	for _, target := range w.targets {
		if other := status.Incomplete[target]; other != "" {
			state := "is pending, or was not granted"
			if code := cmp.Or(status.Failed[other], status.Failed[grant.WholeSet]); code != "" {
				state = "reports " + string(code)
			}
			return fmt.Sprintf("%s was requested together with %s, which %s", target, other, state)
		}
	}
	return ""
}

// mountError explains a code. The agent's own message is not in the status file.
func mountError(target string, code grant.Code) error {
	err := fmt.Errorf("%s: %s", target, code)
	for _, info := range grant.Codes() {
		if info.Code == code {
			err = fmt.Errorf("%w: %s", err, info.Meaning)
		}
	}
	return cmdline.WithHint(err, "the Pod's events have the cause, and `node-mounts explain "+string(code)+"` the remedy")
}
