package agentcmd

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
)

func (s settings) cowRoot() string { return filepath.Join(s.Agent.Root, "cow") }

// overlaySettings does not depend on whether the mode is enabled: the views of an earlier configuration
// must still be discarded.
func (s settings) overlaySettings(bootID string, disk *diskspace.Disk) overlay.Settings {
	return overlay.Settings{Root: s.cowRoot(), BootID: bootID, Disk: disk}
}

// cowUsage returns the node's budget and its use, or nil if the mode is disabled or the agent is starting.
func (n *node) cowUsage() *nodeview.CopyOnWrite {
	if !n.settings.CopyOnWrite.Enabled || !n.started.Load() {
		return nil
	}
	return new(n.config.Mounters.CopyOnWrite())
}

func newDiff() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "diff POD-UID TARGET",
		Short: "List the changes in a copy-on-write mount",
		Long:  `diff does the work of "node-mounts diff", and prints the changes as JSON lines.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 2 || !journal.ValidUID(args[0]) {
				return cmdline.FlagError(cmd, fmt.Errorf("%s takes a Pod's UID and a TARGET", cmd.CommandPath()))
			}
			if err := s.load(); err != nil {
				return err
			}
			lock, err := lockCommand("diff", 0)
			if err != nil {
				return err
			}
			defer lock.Close()
			lowerPriority()
			out := bufio.NewWriter(cmd.OutOrStdout())
			lines := json.NewEncoder(out)
			err = overlay.Diff(cmd.Context(), s.cowRoot(), args[0], args[1], func(c nodeview.Change) error { return lines.Encode(c) })
			if errors.Is(err, overlay.ErrNoView) {
				return withHint(fmt.Errorf("%s: %w", args[1], err), "`node-mounts status` shows the Pod's mounts")
			}
			if err != nil {
				return err
			}
			return errors.Join(lines.Encode(nodeview.Change{Finished: true}), out.Flush())
		},
	}
	s.addConfigFlag(cmd)
	return cmd
}
