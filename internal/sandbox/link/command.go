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

// Command returns the root command, for generating the reference documentation.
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
		Short: "Symlink a sandbox's mounts into its home folder",
		Long: `node-mounts-link runs in a sandbox and maintains a symlink in the home folder for each
mount: /home/jovyan/ada points to /mnt/datalayer/ada. The link is created and removed
with its mount. An existing file, directory or other link of that name is left alone.`,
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
	f.StringVar(&l.mountDir, "folders", grant.DefaultMountPath, "directory that contains the mounts")
	f.StringVar(&l.home, "home", "/home/jovyan", "the home folder")
	f.BoolVar(&background, "background", false, "check both directories, then run in the background")
	return cmd
}

// validate checks that links can be created. It resolves symlinks in mountDir, because the mount
// table lists resolved paths.
func (l *linker) validate() (err error) {
	if !filepath.IsAbs(l.mountDir) {
		return cmdline.Usage(fmt.Errorf("--folders %s is not an absolute path", l.mountDir), "pass an absolute path")
	}
	if l.mountDir, err = filepath.EvalSymlinks(l.mountDir); err != nil {
		return cmdline.WithHint(err, "set --folders to the mount path of the gateway volume")
	}
	if err := unix.Access(l.home+"/", unix.W_OK|unix.X_OK); err != nil {
		return cmdline.WithHint(fmt.Errorf("cannot create links in %s: %w", l.home, err), "set --home to a directory that this user can write to")
	}
	return nil
}

// run calls watchMounts until ctx is done. The goroutine blocked in poll(2) cannot be interrupted
// and exits with the process.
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

// daemonize re-executes the binary in a new session without this process's output streams, because
// a container runtime waits until those are closed.
func (l linker) daemonize() error {
	cmd := exec.Command(os.Args[0], "--folders", l.mountDir, "--home", l.home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}
