package agentcmd

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/diskusage"
)

// usageInterval is how often the usage command reports its progress.
const usageInterval = 500 * time.Millisecond

func newUsage() *cobra.Command {
	var scan diskusage.Scan
	cmd := &cobra.Command{
		Use:   "usage DIRECTORY...",
		Short: "Measure the subdirectories of directories on a claim",
		Long: `usage does the work of "node-mounts usage", and prints its progress and results as
JSON lines. It stops when its standard input is closed, which is how it learns
that the client of an exec has disconnected.`,
		RunE: func(cmd *cobra.Command, parents []string) error {
			if len(parents) == 0 {
				return usageError(errors.New("no directory to measure"), "name one, relative to --claim, or run `node-mounts usage`")
			}
			// One scan per container, because all would share the agent's memory limit.
			lock, err := os.OpenFile(filepath.Join(os.TempDir(), "node-mounts-usage.lock"), os.O_RDWR|os.O_CREATE, 0o600)
			if err != nil {
				return err
			}
			defer lock.Close()
			if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
				return errors.New("another scan is running on this node")
			} else if err != nil {
				return err
			}
			lowerPriority()
			scan.Parents = parents
			return streamUsage(cmd.Context(), &scan, cmd.InOrStdin(), cmd.OutOrStdout())
		},
	}
	cmd.Flags().StringVar(&scan.Claim, "claim", nodeview.DefaultSharedRoot, "mount point of the claim")
	cmd.Flags().BoolVar(&scan.IgnoreMissing, "ignore-missing", false, "skip the directories that do not exist")
	return cmd
}

// lowerPriority lets the agent, which is in the same cgroup, have the CPU first. On Linux each
// thread has its own nice value, which new threads inherit.
func lowerPriority() {
	const lowest = 19
	threads, _ := os.ReadDir("/proc/self/task") // the scan also works at normal priority
	for _, t := range threads {
		if tid, err := strconv.Atoi(t.Name()); err == nil {
			_ = unix.Setpriority(unix.PRIO_PROCESS, tid, lowest)
		}
	}
}

// streamUsage runs the scan and writes its updates to out. It abandons the scan when in is closed or
// ctx is canceled, so the process must exit afterwards.
func streamUsage(ctx context.Context, scan *diskusage.Scan, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		_, _ = io.Copy(io.Discard, in) // an error also means that the client is gone
		cancel(withHint(errors.New("standard input was closed"), "keep it open, as with `kubectl exec -i`, or run `node-mounts usage`"))
	}()
	folders, done := make(chan nodeview.FolderUsage), make(chan error, 1)
	go func() { done <- scan.Run(func(f nodeview.FolderUsage) { folders <- f }) }()
	tick := time.NewTicker(usageInterval)
	defer tick.Stop()
	for finished := false; !finished; {
		var folder *nodeview.FolderUsage
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		case f := <-folders:
			folder = &f
		case err := <-done:
			if err != nil {
				return err
			}
			finished = true
		}
		update := scan.Progress()
		update.Folder, update.Finished = folder, finished
		if err := json.NewEncoder(out).Encode(update); err != nil {
			return err
		}
	}
	return nil
}
