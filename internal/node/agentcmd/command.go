// Package agentcmd is the command line of node-mounts-agent: settings, the
// checks before a start, and the assembly of the agent from its parts.
package agentcmd

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

func usageError(err error, hint string, args ...any) error {
	return cmdline.Usage(err, fmt.Sprintf(hint, args...))
}

func withHint(err error, hint string, args ...any) error {
	return cmdline.WithHint(err, fmt.Sprintf(hint, args...))
}

// Command is the command, for its reference.
func Command() *cobra.Command { return newCommand("", os.LookupEnv, os.Geteuid) }

// ConfigHook changes what the agent is made of before it is made. The command's own
// agent is made as it is; a test's dies at a chosen call by one.
type ConfigHook func(cfg *agent.Config) error

// newCommand is the command. Its flags are those of Options, its help names their
// variables; it runs the agent until its context ends.
func newCommand(version string, env func(string) (string, bool), euid func() int, hooks ...ConfigHook) *cobra.Command {
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-agent",
		Short: "Mount what grant annotations ask for into the running Pods of this node",
		Long: `node-mounts-agent serves the Pods of one node: it reads their grant annotations,
mounts folders of the shared claim into their gateway volumes, and answers in
the ready annotation. It runs as root, one on each node. Stopping it leaves
every mount standing.`,
		Args: noArguments,
	}, version)
	addFlags(cmd, Options())
	cmd.AddCommand(newGateway(env), newRecover())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := resolve(flagLookup(cmd), env)
		if err != nil {
			return err
		}
		if id := euid(); id != 0 {
			return withHint(fmt.Errorf("running as uid %d: only root can mount", id),
				"run it as root, in a privileged container (securityContext: privileged: true, runAsUser: 0)")
		}
		log, err := telemetry.NewLogger(cmd.ErrOrStderr(), s.logLevel)
		if err != nil {
			return err
		}
		return run(cmd.Context(), version, s, log, hooks...)
	}
	return cmd
}

func addFlags(cmd *cobra.Command, options []Option) {
	cmd.Flags().SortFlags = false
	for _, o := range options {
		help := o.Help
		if o.Env != "" {
			help += " [" + o.Env + "]"
		}
		cmd.Flags().Var(&flagValue{text: o.Default, kind: o.Type}, o.Flag, help)
	}
}

// flagLookup finds what a flag was set to, if it was.
func flagLookup(cmd *cobra.Command) func(name string) (string, bool) {
	return func(name string) (string, bool) {
		f := cmd.Flags().Lookup(name)
		return f.Value.String(), f.Changed
	}
}

// flagValue is a flag's value: text, whose shape is checked with the option's own
// rule, where the variable's is checked too.
type flagValue struct{ text, kind string }

func (v *flagValue) String() string     { return v.text }
func (v *flagValue) Set(s string) error { v.text = s; return nil }
func (v *flagValue) Type() string       { return v.kind }

// Main runs the command and returns its exit status. The first SIGTERM or SIGINT
// ends the agent in order, the second at once.
func Main(version string, args []string, stdout, stderr io.Writer, hooks ...ConfigHook) int {
	ctx, stop := signalContext()
	defer stop()
	cmd := newCommand(version, os.LookupEnv, os.Geteuid, hooks...)
	cmd.SetArgs(args)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	return printError(stderr, cmd.ExecuteContext(ctx))
}

// printError tells the user of an error and turns it into an exit status.
func printError(stderr io.Writer, err error) int {
	cmdline.Print(stderr, err, cmdline.Hint)
	return cmdline.ExitCode(err)
}

// signalContext ends its context at the first SIGTERM or SIGINT. The second ends the
// process, as it does one that does not care for signals.
func signalContext() (ctx context.Context, stop func()) {
	ctx, stop = context.WithCancel(context.Background())
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	go func() {
		select {
		case <-signals:
		case <-ctx.Done():
		}
		signal.Stop(signals) // before anybody hears of the first
		stop()
	}()
	return ctx, stop
}
