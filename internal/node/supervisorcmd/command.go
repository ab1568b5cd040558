// Package supervisorcmd implements the node-mounts-supervisor command.
package supervisorcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// settings are the values of the flags.
type settings struct {
	socket, cacheRoot, logLevel string
	shutdownDelay, grace        time.Duration
	checkOnly                   bool
}

// checkTimeout is the timeout of --check.
const checkTimeout = 5 * time.Second

// Command returns the command, for generating its reference page.
func Command() *cobra.Command { return command("", io.Discard) }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	err := cmdline.Run(command(version, stderr), args, stdout, stderr)
	return cmdline.ExitCode(err)
}

func command(version string, stderr io.Writer) *cobra.Command {
	var s settings
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-supervisor",
		Short: "Run the FUSE processes of mounts, so that they outlive the agent",
		Long: `node-mounts-supervisor runs FUSE processes for the agent of its node and keeps
them running while the agent is replaced. It accepts requests on a unix socket,
only from root. It runs as root with only the capabilities SETUID, SETGID and
KILL; its children run as unprivileged users. After SIGTERM it serves until no
child is left, for at most --shutdown-delay. It then forwards the signal to its
children, and kills those that remain after --grace.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.validate(); err != nil {
				return cmdline.FlagError(cmd, err)
			}
			if s.checkOnly {
				return s.printInfo(cmd.Context(), cmd.OutOrStdout())
			}
			if os.Geteuid() != 0 {
				return errors.New("the supervisor must be root, to start its children as other users")
			}
			return s.serve(cmd.Context(), version, stderr)
		},
	}, version)

	flags := cmd.Flags()
	flags.StringVar(&s.socket, "socket", "/run/node-mounts-supervisor/supervisor.sock", "`path` of the socket to listen on; its directory is restricted to root")
	flags.StringVar(&s.cacheRoot, "cache-root", "", "root-owned `directory` for the children's caches; its contents are deleted at startup; empty disables caches")
	flags.DurationVar(&s.shutdownDelay, "shutdown-delay", 0, "how long running children keep serving after SIGTERM")
	flags.DurationVar(&s.grace, "grace", supervisor.DefaultGrace, "time between SIGTERM and SIGKILL for children at shutdown")
	flags.StringVar(&s.logLevel, "log-level", "info", "debug, info, warn or error")
	flags.BoolVar(&s.checkOnly, "check", false, "print the version and instance of the supervisor at --socket and exit; fails if it does not respond")
	return cmd
}

// printInfo implements --check.
func (s *settings) printInfo(ctx context.Context, stdout io.Writer) error {
	client := &supervisor.Client{Dial: supervisor.DialSocket(s.socket), Timeout: checkTimeout}
	info, err := client.Info(ctx)
	if err != nil {
		return fmt.Errorf("query the supervisor at %s: %w", s.socket, err)
	}
	fmt.Fprintf(stdout, "%s %s\n", info.Version, info.Instance)
	return nil
}

func (s *settings) validate() error {
	cacheRootIsValid := filepath.IsAbs(s.cacheRoot) && filepath.Clean(s.cacheRoot) != "/"
	switch {
	case !filepath.IsAbs(s.socket):
		return fmt.Errorf("--socket %q: want an absolute path", s.socket)
	case s.cacheRoot != "" && !cacheRootIsValid:
		return fmt.Errorf("--cache-root %q: want the absolute path of a directory", s.cacheRoot)
	case s.grace <= 0:
		return fmt.Errorf("--grace %v: want a positive duration", s.grace)
	}
	if err := telemetry.CheckLevel(s.logLevel); err != nil {
		return fmt.Errorf("--log-level %q: %w", s.logLevel, err)
	}
	return nil
}

func (s *settings) serve(ctx context.Context, version string, stderr io.Writer) error {
	// A closed log pipe must not kill the supervisor and its children. Handle SIGPIPE instead of
	// ignoring it, because children would inherit SIG_IGN.
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	output := supervisor.NewOutput(stderr)
	defer output.Close(time.Second)
	log, err := telemetry.NewLogger(output, s.logLevel)
	if err != nil {
		return err
	}
	l, err := supervisor.Listen(s.socket)
	if err != nil {
		return fmt.Errorf("create the socket: %w", err)
	}
	server := supervisor.Server{
		Version: version, ShutdownDelay: s.shutdownDelay, Grace: s.grace, Log: log, Output: output,
	}
	if s.cacheRoot != "" {
		server.CacheRoot = filepath.Clean(s.cacheRoot)
	}
	return server.Serve(ctx, l)
}
