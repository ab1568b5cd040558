// Package cli implements the node-mounts command, which also works as a kubectl plugin.
package cli

import (
	"context"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cli/storecmd"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Names under which the binary is installed. kubectl runs pluginName for `kubectl node-mounts` (a
// dash in a plugin's name becomes an underscore in the file name), and completerName for its shell
// completion.
const (
	programName   = "node-mounts"
	pluginName    = "kubectl-node_mounts"
	completerName = "kubectl_complete-node_mounts"
)

// Invocation holds the arguments and standard streams of one run.
type Invocation struct {
	// Args is the full command line. Args[0] shows whether kubectl started the command.
	Args []string
	// In is read by `-f -`.
	In io.Reader
	// Out receives results. Err receives errors ("error:") and hints ("hint:").
	Out, Err io.Writer
	// Version is printed by --version.
	Version string
	// OpenBucket serves the URLs of `store`. If it is nil, those commands take only directories.
	OpenBucket storecmd.BucketOpener
}

// Run executes the command line and returns the exit status, one of
// the exit codes of package cmdline.
func Run(ctx context.Context, inv Invocation) int {
	name, args := programName, inv.Args[1:]
	switch strings.TrimSuffix(filepath.Base(inv.Args[0]), ".exe") {
	case pluginName:
		name = "kubectl " + programName
	case completerName:
		name, args = "kubectl "+programName, append([]string{cobra.ShellCompRequestCmd}, args...)
	}
	root := newRoot(name, inv.Version, inv.OpenBucket)
	root.SetArgs(args)
	root.SetIn(inv.In)
	ctx, stopProgress := progress.Start(ctx, inv.Out, inv.Err)
	line := progress.From(ctx)
	out := &errorTrackingWriter{to: line.Out}
	root.SetOut(out)
	root.SetErr(line.Err)
	cmd, err := root.ExecuteContextC(ctx)
	stopProgress()
	if err == nil && out.err != nil {
		err = fmt.Errorf("write the result: %w", out.err)
	}
	printError(inv.Err, name, cmd.CommandPath(), err)
	return cmdline.ExitCode(err)
}

// errorTrackingWriter records the first write error, so that Run fails if output was lost even
// where a command ignores the result of fmt.Fprint.
type errorTrackingWriter struct {
	to  io.Writer
	err error
}

func (o *errorTrackingWriter) Write(p []byte) (int, error) {
	n, err := o.to.Write(p)
	if err != nil && o.err == nil {
		o.err = err
	}
	return n, err
}

// Command returns the root command, for generating the reference documentation.
func Command() *cobra.Command { return newRoot(programName, "", nil) }

func newRoot(name, version string, openBucket storecmd.BucketOpener) *cobra.Command {
	root := &cobra.Command{
		Use:   programName,
		Short: "Mount directories into running Kubernetes Pods",
		Long: `node-mounts mounts directories into running Pods and unmounts them again. It also manages
workspaces: directories that are saved, so that they outlive their Pod.`,
		Annotations:   map[string]string{cobra.CommandDisplayNameAnnotation: name},
		Version:       version,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE:          func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		cmd.SuggestionsMinimumDistance = 2
		err := fmt.Errorf("unknown command %q", args[0])
		if like := cmd.SuggestionsFor(args[0]); len(like) > 0 {
			err = cmdline.WithHint(err, "did you mean `"+programName+" "+like[0]+"`?")
		}
		return err
	}
	root.SetVersionTemplate(fmt.Sprintf("%s %s (%s, %s/%s)\n", programName, version, runtime.Version(), runtime.GOOS, runtime.GOARCH))
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return cmdline.Usage(err, "") })
	addCommands(root, openBucket)
	cmdline.AcceptDays(root)
	// Complete file names only for flags that opt in with completeFilename.
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for _, cmd := range allCommands(root) {
		if cmd.Name() == "help" { // cobra's help command would exit 0 on an unknown topic
			cmd.Args = func(_ *cobra.Command, topic []string) error {
				found, rest, err := root.Find(topic)
				if err != nil || found != root {
					return err
				}
				return root.Args(root, rest)
			}
		}
		if !cmd.Runnable() { // cobra would print help and exit 0 for any arguments
			cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
		}
		cmd.Args = asUsage(cmd.Args)
		cmd.Example = strings.ReplaceAll(cmd.Example, programName+" ", name+" ")
	}
	return root
}

// addCommands adds the subcommands, grouped by task as the help and the reference list them.
func addCommands(root *cobra.Command, openBucket storecmd.BucketOpener) {
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
		}
		root.AddCommand(commands...)
	}
	group("Mount and unmount", newGrant(), newRevoke(), newSecretCommand(), newShare(), newStatus(), newWait())
	group("Save, rewind and fork workspaces",
		newCheckpoints(), newFork(), newPin(), newPromote(), newRewind(), newSave(), newSnapshot(), newUnpin(), newWorkspaces())
	group("Run sandboxes", newSandboxCommand())
	group("Read saved files", newArchive(), newCat(), newDiff(), newExport(), newLs())
	group("Delete data", newDelete(), newDeleteUser(), newDiscard(), newDropHistory(), newReset(), newRetainedCommand())
	group("Troubleshoot", newCanI(), newExplain(), newVerify())
	group("Back up and administer", newRelayCommand(), storecmd.Command(openBucket), newTokenKey(), newUsage())
}

// allCommands returns cmd and all its descendants.
func allCommands(cmd *cobra.Command) []*cobra.Command {
	out := []*cobra.Command{cmd}
	for _, c := range cmd.Commands() {
		out = append(out, allCommands(c)...)
	}
	return out
}

// asUsage turns the errors of an argument validator into usage errors.
func asUsage(check cobra.PositionalArgs) cobra.PositionalArgs {
	if check == nil {
		return nil
	}
	return func(cmd *cobra.Command, args []string) error {
		if err := check(cmd, args); err != nil {
			return cmdline.Usage(err, "")
		}
		return nil
	}
}

// forever is the maximum to pass to checkDuration for a flag without an upper limit.
const forever = time.Duration(math.MaxInt64)

// checkDuration restricts a duration flag to a range.
func checkDuration(cmd *cobra.Command, flag string, least, most time.Duration) {
	cmdline.CheckFlag(cmd, flag, func(text string) error {
		d, _ := time.ParseDuration(text) // the flag has already parsed it
		switch {
		case d < least:
			return fmt.Errorf("must be at least %s", least)
		case d > most:
			return fmt.Errorf("must be at most %s", most)
		}
		return nil
	})
}

// wholeSeconds rounds up the value of a flag that checkDuration has limited to math.MaxInt32 seconds.
func wholeSeconds(d time.Duration) int32 { return int32(math.Ceil(d.Seconds())) }

// checkNamespace rejects an invalid name, for which the API server would return an empty list rather than an error.
func checkNamespace(cmd *cobra.Command, flag string) {
	cmdline.CheckFlag(cmd, flag, func(text string) error { return invalidName("namespace name", text, validation.IsDNS1123Label) })
}

// invalidName returns the first problem with a name. An empty name is valid, because it selects the default.
func invalidName(what, name string, validate func(string) []string) error {
	if name == "" {
		return nil
	}
	if problems := validate(name); len(problems) > 0 {
		return fmt.Errorf("not a valid %s: %s", what, problems[0])
	}
	return nil
}
