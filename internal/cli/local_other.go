//go:build !linux

package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func newDemo() *cobra.Command {
	return onLinux("demo", "Show folders appear in a running sandbox, on a Linux machine")
}

func newRecover() *cobra.Command {
	return onLinux("recover POD", "On the Pod's node: free a Pod that hangs in Terminating")
}

// onLinux is a command that does its work on the machine itself.
func onLinux(use, short string) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short,
		RunE: func(*cobra.Command, []string) error {
			return cmdline.With(errors.New("this command needs Linux"), "run it there")
		},
	}
}

// isSetting knows none of the agent's settings here: the bundle has none of their values.
func isSetting(string) bool { return false }
