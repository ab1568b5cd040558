// Package supervisorcmd is the command line of node-mounts-supervisor: its flags, their checks,
// and the server that they make.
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
	grace                       time.Duration
	checkOnly                   bool
}

// checkTimeout is how long a supervisor may take to say that it is there.
const checkTimeout = 5 * time.Second

// Command is the command, for its reference.
func Command() *cobra.Command { return command("", io.Discard) }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	return cmdline.ExitCode(cmdline.Run(command(version, stderr), args, stdout, stderr))
}

func command(version string, stderr io.Writer) *cobra.Command {
	var s settings
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-supervisor",
		Short: "Host the processes that serve mounts, so that they outlive the agent",
		Long: `node-mounts-supervisor starts the processes that the agent of its node hands it and
keeps them when the agent is replaced. It answers root alone, over a socket. It
runs as root with the capabilities SETUID, SETGID and KILL and no others; its
children run as unprivileged users without any. They end with it: SIGTERM is
passed on to them, and they have --grace to finish what they are doing.`,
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
	flags.StringVar(&s.socket, "socket", "/run/node-mounts-supervisor/supervisor.sock", "where to listen; the `path`'s folder is closed to all but root")
	flags.StringVar(&s.cacheRoot, "cache-root", "", "`folder` for the caches of children, root's and used for nothing else: it is emptied; empty: no caches")
	flags.DurationVar(&s.grace, "grace", supervisor.DefaultGrace, "how long children have to end after SIGTERM, before SIGKILL")
	flags.StringVar(&s.logLevel, "log-level", "info", "debug, info, warn or error")
	flags.BoolVar(&s.checkOnly, "check", false, "start nothing: ask the supervisor at --socket, print its version and instance, and fail where none answers")
	return cmd
}

// printInfo asks the supervisor that listens at the socket who it is.
func (s *settings) printInfo(ctx context.Context, stdout io.Writer) error {
	info, err := (&supervisor.Client{Dial: supervisor.DialSocket(s.socket), Timeout: checkTimeout}).Info(ctx)
	if err != nil {
		return fmt.Errorf("ask the supervisor at %s: %w", s.socket, err)
	}
	fmt.Fprintf(stdout, "%s %s\n", info.Version, info.Instance)
	return nil
}

func (s *settings) validate() error {
	switch {
	case !filepath.IsAbs(s.socket):
		return fmt.Errorf("--socket %q: want an absolute path", s.socket)
	case s.cacheRoot != "" && (!filepath.IsAbs(s.cacheRoot) || filepath.Clean(s.cacheRoot) == "/"):
		return fmt.Errorf("--cache-root %q: want the absolute path of a folder", s.cacheRoot)
	case s.grace <= 0:
		return fmt.Errorf("--grace %v: want more than nothing", s.grace)
	}
	if err := telemetry.CheckLevel(s.logLevel); err != nil {
		return fmt.Errorf("--log-level %q: %w", s.logLevel, err)
	}
	return nil
}

func (s *settings) serve(ctx context.Context, version string, stderr io.Writer) error {
	// A log that nobody reads any more must not end the children. A handler, and not
	// "ignored", because children would inherit that.
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	output := supervisor.NewOutput(stderr)
	defer output.Close(time.Second)
	log, err := telemetry.NewLogger(output, s.logLevel)
	if err != nil {
		return err
	}
	l, err := supervisor.Listen(s.socket)
	if err != nil {
		return fmt.Errorf("make the socket: %w", err)
	}
	server := supervisor.Server{
		Version: version, Grace: s.grace, Log: log, Output: output,
	}
	if s.cacheRoot != "" {
		server.CacheRoot = filepath.Clean(s.cacheRoot)
	}
	return server.Serve(ctx, l)
}
