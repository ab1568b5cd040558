package link

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Command is the command, for its reference.
func Command() *cobra.Command { return command("") }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	return cmdline.ExitCode(cmdline.Run(command(version), args, stdout, stderr))
}

func command(version string) *cobra.Command {
	var l linker
	var background bool
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-link",
		Short: "Show mounted folders in the home folder",
		Long: `node-mounts-link runs in a sandbox and keeps a link in the home folder for each
folder that is mounted: /home/jovyan/ada leads to /mnt/datalayer/ada. A link appears
and goes with its mount. If the home folder has a file, a folder or another link of
that name, it stays as it is.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := l.validate(); err != nil {
				return err
			}
			if background {
				return l.daemonize()
			}
			return l.run(cmd.Context(), cmd.ErrOrStderr())
		},
	}, version)
	f := cmd.Flags()
	f.StringVar(&l.mountDir, "folders", grant.DefaultMountPath, "where folders are mounted")
	f.StringVar(&l.home, "home", "/home/jovyan", "the home folder")
	f.BoolVar(&background, "background", false, "check the two folders, then run in the background")
	return cmd
}

// validate finds out whether links can be made. The mount table has no paths that lead
// through links, so folders becomes what it really is.
func (l *linker) validate() (err error) {
	if !filepath.IsAbs(l.mountDir) {
		return cmdline.Usage(fmt.Errorf("--folders %s does not begin with a slash", l.mountDir), "give the whole path")
	}
	if l.mountDir, err = filepath.EvalSymlinks(l.mountDir); err != nil {
		return cmdline.WithHint(err, "set --folders to where the container mounts the volume for folders")
	}
	if err := unix.Access(l.home+"/", unix.W_OK|unix.X_OK); err != nil {
		return cmdline.WithHint(fmt.Errorf("no links can be made in %s: %w", l.home, err), "set --home to a folder that this user may write to")
	}
	return nil
}

// run is follow until ctx ends. A thread that waits for mounts cannot be told to end:
// it ends with the process.
func (l linker) run(ctx context.Context, stderr io.Writer) error {
	done := make(chan error, 1)
	go func() { done <- l.watchMounts(stderr) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return nil
	}
}

// daemonize runs the program again, in a session of its own and without this one's output:
// a container runtime waits until nobody has that open.
func (l linker) daemonize() error {
	cmd := exec.Command(os.Args[0], "--folders", l.mountDir, "--home", l.home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}
