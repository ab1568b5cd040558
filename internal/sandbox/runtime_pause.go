package sandbox

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// pauseReport is the one line that `runtime pause` prints for node_mounts/sandboxes/_pause.py.
type pauseReport struct {
	Stopped []process `json:"stopped,omitempty"`
	// Running are the processes that still use the mount.
	Running []process `json:"running,omitempty"`
}

func newRuntimePause(o *options) *cobra.Command {
	var stop bool
	var grace time.Duration
	cmd := &cobra.Command{
		Use:   "pause [flags] TARGET",
		Short: "Keep new commands waiting during a rewind, and find the processes that use a mount",
		Long: `Print the processes that use the target, and their ancestors, as one line of JSON.
New commands wait until this process is killed, or its standard input ends.
sandboxd must start it directly, without run.`,
		Args:             cobra.ExactArgs(1),
		PersistentPreRun: o.runAsTool,
		RunE: func(cmd *cobra.Command, args []string) error {
			dir := filepath.Join(os.Getenv(volumeVariable), args[0])
			if args[0] == rootfs.Target && isRootContainer() {
				dir = "/"
			}
			lock, err := lockCommands(cmd.Context(), os.Getenv(stateDirVariable), unix.LOCK_EX)
			if err != nil {
				return err
			}
			defer lock.Close()
			report, err := reportUsers(dir, stop, grace)
			if err != nil {
				return err
			}
			if err := json.NewEncoder(cmd.OutOrStdout()).Encode(report); err != nil {
				return err
			}
			_, err = io.Copy(io.Discard, cmd.InOrStdin())
			return err
		},
	}
	cmd.Flags().BoolVar(&stop, "stop", false, "end those processes")
	cmd.Flags().DurationVar(&grace, "grace", 5*time.Second, "the time between SIGTERM and SIGKILL")
	return cmd
}

func reportUsers(dir string, stop bool, grace time.Duration) (pauseReport, error) {
	dir, _ = new(resolver).resolve(dir, true) // /proc shows paths without symlinks
	users, err := findUsers(dir, nil)
	if err != nil || !stop {
		return pauseReport{Running: users.sorted()}, err
	}
	survivors, err := stopUsers(dir, users, grace)
	for pid := range survivors {
		delete(users, pid)
	}
	return pauseReport{Stopped: users.sorted(), Running: survivors.sorted()}, err
}

// lockCommands takes the lock that commands share while they start, and that a pause holds exclusively. It first leaves
// the workdir, where a waiting process would prevent the rewind. After an error, the process must exit.
func lockCommands(ctx context.Context, stateDir string, how int) (*os.File, error) {
	if err := os.Chdir(stateDir); err != nil {
		return nil, fmt.Errorf("enter the state directory: %w", err)
	}
	lock, err := os.Open(".")
	if err != nil {
		return nil, fmt.Errorf("open the state directory: %w", err)
	}
	if unix.Flock(int(lock.Fd()), how|unix.LOCK_NB) == nil {
		return lock, nil
	}
	locked := make(chan error, 1)
	go func() { locked <- unix.Flock(int(lock.Fd()), how) }()
	select {
	case err := <-locked:
		return lock, os.NewSyscallError("flock", err)
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for the end of a rewind: %w", ctx.Err())
	}
}
