// Package sandbox implements node-mounts-sandbox, which runs in the tenant's containers as their user.
// Its only input from the agent is in the Pod's volume: the status file, and the configuration of a root's image.
//
// Pods copy it into their own images, so it is a small static binary rather than a subcommand of the
// 70 MB node-mounts.
package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

const binaryName = "node-mounts-sandbox"

// options holds the flags of all subcommands.
type options struct {
	volume         string
	terminationLog string
	// shellStatus is the exit status of `runtime run`. As an error, it would add a line to the command's output.
	shellStatus int
}

// Command returns the root command, for generating the reference documentation.
func Command() *cobra.Command { return newProgram("", &options{}) }

// Main runs the command and returns its exit status. A successful exec does not return.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	var o options
	copies := make([]string, len(args)) // hideName overwrites the originals
	for i, arg := range args {
		copies[i] = strings.Clone(arg)
	}
	err := cmdline.Run(newProgram(version, &o), copies, stdout, stderr)
	if status, isOfChild := errors.AsType[exitStatus](err); isOfChild {
		return int(status)
	}
	if err != nil {
		var message strings.Builder
		cmdline.Print(&message, err, cmdline.Hint)
		_ = o.writeTerminationMessage(message.String()) // outside a Pod, there is no such file
	}
	return cmp.Or(cmdline.ExitCode(err), o.shellStatus)
}

func newProgram(version string, o *options) *cobra.Command {
	root := cmdline.SetupRoot(&cobra.Command{
		Use:   binaryName,
		Short: "Start a Pod's application with its mounts in place",
		Long: `node-mounts-sandbox runs in a Pod. It is a static binary, so it works in any image.

Its exit status is 1 if a mount has failed, 2 for a usage error and 4 after a timeout.
The error is also the container's termination message, which kubectl describe pod shows.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdline.FlagError(cmd, fmt.Errorf("a command is required: wait, exec, link, runtime or root"))
		},
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.HasParent() || cmd.Name() == "help" {
				return nil
			}
			return o.checkVolume()
		},
	}, version)
	f := root.PersistentFlags()
	f.StringVar(&o.volume, "volume", grant.DefaultMountPath, "the container's mountPath of the gateway volume")
	f.StringVar(&o.terminationLog, "termination-log", "/dev/termination-log", "the container's terminationMessagePath")
	root.AddCommand(newWait(o), newExec(o), newLink(o), newRuntime(o), newRootCommands(o))
	return root
}

// runAsTool is the PersistentPreRun of a command that does not use --volume, and whose failure does not end the container.
func (o *options) runAsTool(*cobra.Command, []string) { o.terminationLog = os.DevNull }

// checkVolume rejects a path at which no mount can ever appear.
func (o *options) checkVolume() error {
	const hint = "set --volume to the container's mountPath of the gateway volume"
	if !filepath.IsAbs(o.volume) {
		return cmdline.Usage(fmt.Errorf("--volume %s is not an absolute path", o.volume), hint)
	}
	o.volume = filepath.Clean(o.volume)
	var fs unix.Statfs_t
	if err := unix.Statfs(o.volume+"/", &fs); err != nil {
		return cmdline.Usage(fmt.Errorf("%s: %w", o.volume, err), hint)
	}
	// With runsc's overlay2=all, the status file would be visible but writes would not reach the mounts.
	if fs.Type == unix.OVERLAYFS_SUPER_MAGIC {
		return cmdline.Usage(fmt.Errorf("%s is on an overlay filesystem, which discards its files with the container", o.volume),
			hint+"; with gVisor, do not set overlay2 to all")
	}
	return nil
}

// writeTerminationMessage fills the file that kubelet provides, and copies into the Pod's status when the container ends.
func (o *options) writeTerminationMessage(message string) error {
	file, err := os.OpenFile(o.terminationLog, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteString(message)
	return errors.Join(err, file.Close())
}
