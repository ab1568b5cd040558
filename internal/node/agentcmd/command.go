// Package agentcmd implements the node-mounts-agent command: it parses and validates the settings,
// and assembles and runs the agent.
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

// Command returns the command, for generating its reference page.
func Command() *cobra.Command { return newCommand("", os.LookupEnv, os.Geteuid) }

// ConfigHook modifies the agent's configuration before the agent is created. Tests use it to inject
// faults.
type ConfigHook func(cfg *agent.Config) error

// newCommand returns the root command, which runs the agent until its context is canceled.
func newCommand(version string, env func(string) (string, bool), euid func() int, hooks ...ConfigHook) *cobra.Command {
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-agent",
		Short: "Mount the grants of this node's running Pods",
		Long: `node-mounts-agent serves the Pods of one node. It reads their grant annotations,
mounts the granted sources into their gateway volumes, and reports the status in
the ready annotation. It runs as root, once per node. Stopping it leaves all
mounts in place.`,
		Args: noArguments,
	}, version)
	addFlags(cmd, Options())
	cmd.AddCommand(newGateway(env), newRecover(), newUsage(), newDiff())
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

// flagLookup returns a function that gives a flag's value and whether the flag was set.
func flagLookup(cmd *cobra.Command) func(name string) (string, bool) {
	return func(name string) (string, bool) {
		f := cmd.Flags().Lookup(name)
		return f.Value.String(), f.Changed
	}
}

// flagValue keeps a flag as unparsed text, so that Option.set validates flags and environment
// variables alike.
type flagValue struct{ text, kind string }

func (v *flagValue) String() string     { return v.text }
func (v *flagValue) Set(s string) error { v.text = s; return nil }
func (v *flagValue) Type() string       { return v.kind }

// Main runs the command and returns its exit status. The first SIGTERM or SIGINT stops the agent
// gracefully, and the second kills it.
func Main(version string, args []string, stdout, stderr io.Writer, hooks ...ConfigHook) int {
	ctx, stop := signalContext()
	defer stop()
	cmd := newCommand(version, os.LookupEnv, os.Geteuid, hooks...)
	cmd.SetArgs(args)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	return printError(stderr, cmd.ExecuteContext(ctx))
}

// printError prints err with its hint and returns the exit status for it.
func printError(stderr io.Writer, err error) int {
	cmdline.Print(stderr, err, cmdline.Hint)
	return cmdline.ExitCode(err)
}

// signalContext returns a context that is canceled by the first SIGTERM or SIGINT. A second signal
// gets the default action, which kills the process.
func signalContext() (ctx context.Context, stop func()) {
	ctx, stop = context.WithCancel(context.Background())
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	go func() {
		select {
		case <-signals:
		case <-ctx.Done():
		}
		signal.Stop(signals) // restore the default action before canceling
		stop()
	}()
	return ctx, stop
}
