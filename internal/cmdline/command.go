package cmdline

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
)

// SetupRoot configures cmd as a binary's root command. Unless cmd.Args is set, it rejects
// positional arguments.
func SetupRoot(cmd *cobra.Command, version string) *cobra.Command {
	cmd.Version, cmd.SilenceUsage, cmd.SilenceErrors = version, true, true
	cmd.CompletionOptions.DisableDefaultCmd = true
	cmd.SetFlagErrorFunc(FlagError)
	if cmd.Args == nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return FlagError(cmd, fmt.Errorf("unexpected argument %q", args[0]))
			}
			return nil
		}
	}
	return cmd
}

// FlagError returns a usage error whose hint points to cmd's help.
func FlagError(cmd *cobra.Command, err error) error {
	return Usage(err, "see "+cmd.CommandPath()+" --help")
}

// ShutdownSignals returns the signals that request a graceful shutdown: SIGINT, SIGTERM, and
// SIGHUP, which a closing terminal sends, unless it is ignored, as under nohup.
func ShutdownSignals() []os.Signal {
	signals := []os.Signal{syscall.SIGTERM, syscall.SIGINT}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signals
}

// Run executes cmd with a context that ShutdownSignals cancel. It prints the command's error
// to stderr and returns it.
func Run(cmd *cobra.Command, args []string, stdout, stderr io.Writer) error {
	ctx, stop := signal.NotifyContext(context.Background(), ShutdownSignals()...)
	defer stop()
	AcceptDays(cmd)
	cmd.SetArgs(args)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	err := cmd.ExecuteContext(ctx)
	Print(stderr, err, Hint)
	return err
}
