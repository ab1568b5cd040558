package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// exportOptions holds the flags of the diff and export commands.
type exportOptions struct {
	operationFlags
	policy, path, file string
	all                bool
	spec               v1alpha1.MountExportSpec
}

// diffReport is the output of the diff command as JSON or YAML.
type diffReport struct {
	Changes []client.Change `json:"changes"`
	// Hidden is the number of paths beneath .git/ that Changes omits.
	Hidden int `json:"hidden"`
}

func newDiff() *cobra.Command {
	var o exportOptions
	cmd := o.addSource(o.diff, &cobra.Command{
		Use:   "diff",
		Short: "List the changed paths in a snapshot, a workspace or a writable copy",
		Long: `diff lists the paths that were added (A), modified (M), deleted (D) or renamed (R), and the
directories with changes that you could not read in the mount (!). A directory ends with a
slash, and the content of a deleted one is not listed. Names with special characters are quoted.`,
		Example: `  node-mounts diff --workspace ada
  node-mounts diff sandbox app --all -o json`,
	})
	cmd.Flags().BoolVar(&o.all, "all", false, "also list the paths beneath .git/")
	o.format.addFlag(cmd, formatText, formatJSON, formatYAML)
	return cmd
}

func newExport() *cobra.Command {
	var o exportOptions
	cmd := o.addSource(o.export, &cobra.Command{
		Use:   "export",
		Short: "Download the changes in a snapshot, a workspace or a writable copy",
		Long: `export writes the added and modified files as a tar that is safe to unpack into an empty
directory. Its member .node-mounts-changes.jsonl lists deletions, renamed directories and
omissions. Nothing is written unless the transfer is complete.`,
		Example: `  node-mounts export --workspace ada -o changes.tar
  node-mounts export --snapshot best --path out/report.md | less`,
	})
	cmd.Flags().BoolVar(&o.all, "all", false, "include .git and Git's settings and hooks elsewhere, which run the sandbox's code when you use git there")
	cmd.Flags().StringVar(&o.path, "path", "", "write only the content of this added or modified file")
	cmd.Flags().StringVarP(&o.file, "output", "o", "-", "`file` to write, or - for standard output")
	completeFilename(cmd, "output")
	return cmd
}

// exportAction is the part in which diff and export differ: what they do with the changes.
type exportAction func(context.Context, *cobra.Command, client.Export) error

// addSource adds the arguments and flags that select what to read, and makes cmd run action on that.
func (o *exportOptions) addSource(action exportAction, cmd *cobra.Command) *cobra.Command {
	cmd.Use += " (POD TARGET | --snapshot NAME | --workspace NAME)"
	cmd.Long += `

It reads a temporary snapshot of your copy in a Pod, a snapshot that you may fork, or the last
save of a workspace that you may mount. A snapshot is compared with its commit, image or empty
directory, and a workspace with its base.`
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return o.run(cmd, args, action) }
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		hasSnapshot := o.spec.SnapshotName != ""
		hasWorkspace := o.spec.WorkspaceName != ""
		if !hasSnapshot && !hasWorkspace {
			return argsBetween(2, 2, "a POD and a TARGET, or --snapshot or --workspace")(cmd, args)
		}
		hasBoth := hasSnapshot && hasWorkspace
		if hasBoth || len(args) > 0 {
			return errors.New("pass only one of POD TARGET, --snapshot and --workspace")
		}
		return nil
	}
	cmd.Flags().StringVar(&o.spec.SnapshotName, "snapshot", "", "name of a MountSnapshot")
	cmd.Flags().StringVar(&o.spec.WorkspaceName, "workspace", "", "name of a Workspace")
	completeWith(cmd, "snapshot", o.objectNames(v1alpha1.GroupVersion, "mountsnapshots"))
	addPolicyFlag(cmd, &o.policy)
	o.addTimeoutFlag(cmd, defaultSnapshotWait)
	o.clusterFlags.addFlags(cmd)
	cmd.ValidArgsFunction = o.completeCopyOnWriteTarget()
	return cmd
}

func (o *exportOptions) run(cmd *cobra.Command, args []string, action exportAction) error {
	if len(args) == 0 {
		return o.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, op *operation) error {
			return o.readStored(ctx, cmd, op, action)
		})
	}
	return o.operate(cmd.Context(), cmd, args[0], func(ctx context.Context, op *operation) error {
		return o.readCopy(ctx, cmd, op, args[1], action)
	})
}

// readStored runs action on the snapshot or the workspace in the flags.
func (o *exportOptions) readStored(ctx context.Context, cmd *cobra.Command, op *operation, action exportAction) error {
	access, err := op.readAccess(ctx, o.spec.SnapshotName, o.spec.WorkspaceName, o.policy)
	if err != nil {
		return err
	}
	o.spec.Access = access
	return o.transfer(ctx, cmd, op, action)
}

// readCopy runs action on a temporary snapshot of the caller's copy at target.
func (o *exportOptions) readCopy(ctx context.Context, cmd *cobra.Command, op *operation, target string, action exportAction) error {
	temporary := snapshotOptions{operationFlags: operationFlags{wait: true}, policy: o.policy, ttl: o.timeout, temporary: true}
	snapshot, err := temporary.take(ctx, op, target, "")
	if snapshot != nil { // a snapshot that has failed exists too
		defer op.deleteTemporarySnapshot(context.WithoutCancel(ctx), snapshot.Name)
	}
	if err != nil {
		return err
	}
	o.spec.Access = snapshot.Spec.Access
	o.spec.SnapshotName = snapshot.Name
	return o.transfer(ctx, cmd, op, action)
}

// deleteTemporarySnapshot ignores errors, because the snapshot has a time to live.
func (s *session) deleteTemporarySnapshot(ctx context.Context, name string) {
	s.core.RESTClient().Delete().AbsPath("/apis", v1alpha1.GroupVersion.String()).
		Namespace(s.namespace).Resource("mountsnapshots").Name(name).Do(ctx)
}

// transfer runs action on what o.spec names. It uses its own client, because --request-timeout would end a long download.
func (o *exportOptions) transfer(ctx context.Context, cmd *cobra.Command, op *operation, action exportAction) error {
	config := *op.config
	config.Timeout = 0
	core, err := corev1client.NewForConfig(&config)
	if err != nil {
		return fmt.Errorf("create the client for the download: %w", err)
	}
	printWarning := func(message string) { fmt.Fprintln(op.errOut, "warning:", cmdline.Sanitize(message)) }
	return action(ctx, cmd, client.Export{API: core.RESTClient(), Namespace: op.namespace, Spec: o.spec, Warn: printWarning})
}

func (o *exportOptions) diff(ctx context.Context, cmd *cobra.Command, e client.Export) error {
	changes, err := e.Diff(ctx)
	if err != nil {
		return err
	}
	shown := slices.DeleteFunc(append([]client.Change{}, changes...), func(c client.Change) bool {
		return !o.all && strings.HasPrefix(c.Path, ".git/") && c.Path != ".git/"
	})
	hidden := len(changes) - len(shown)
	if o.format.structured() {
		return writeDocument(cmd.OutOrStdout(), o.format, diffReport{shown, hidden})
	}
	for _, c := range shown {
		fields := []string{c.Type, cmp.Or(string(c.RawFrom), c.From), cmp.Or(string(c.RawPath), c.Path), c.Reason}
		for i, field := range fields {
			fields[i] = quotePath(field)
		}
		fmt.Fprintln(cmd.OutOrStdout(), strings.Join(slices.DeleteFunc(fields, func(field string) bool { return field == "" }), "\t"))
	}
	if hidden > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s beneath .git/ not shown; --all lists everything\n", cmdline.Plural(hidden, "changed path", "changed paths"))
	}
	return nil
}

// export downloads into a temporary file, and outputs that only when it is complete. It does so for standard output
// too, because tar can take a truncated archive for a complete one.
func (o *exportOptions) export(ctx context.Context, cmd *cobra.Command, e client.Export) error {
	dir, err := o.spoolDir()
	if err != nil {
		return err
	}
	spool, err := os.CreateTemp(dir, ".node-mounts-export-*")
	if err != nil {
		return fmt.Errorf("create a temporary file: %w", err)
	}
	defer func() { _ = os.Remove(spool.Name()) }()
	defer spool.Close()
	if o.path != "" {
		err = e.File(ctx, spool, o.path)
	} else {
		err = e.Tar(ctx, spool, o.all)
	}
	if err != nil {
		return err
	}
	if o.file != "-" {
		return publish(spool, o.file)
	}
	_ = os.Remove(spool.Name()) // SIGPIPE would skip the deferred call
	if _, err := io.Copy(cmd.OutOrStdout(), io.NewSectionReader(spool, 0, math.MaxInt64)); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// spoolDir checks the output, and returns the directory for its temporary file.
func (o *exportOptions) spoolDir() (string, error) {
	if o.file == "-" {
		if term.IsTerminal(int(os.Stdout.Fd())) {
			return "", cmdline.Usage(errors.New("the sandbox's files could control your terminal"), "pass -o FILE, or use a pipe")
		}
		return os.TempDir(), nil
	}
	info, err := os.Lstat(o.file)
	if err == nil && !info.Mode().IsRegular() {
		return "", cmdline.Usage(fmt.Errorf("--output %s is not a regular file", o.file), "redirect standard output instead")
	}
	return filepath.Dir(o.file), nil
}

// publish makes a temporary file durable, closes it, and gives it its final name.
func publish(spool *os.File, name string) error {
	if err := spool.Sync(); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	if err := spool.Close(); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return os.Rename(spool.Name(), name)
}

// quotePath quotes a path that has a quote, a backslash or anything unprintable. The tenant chooses
// it, and must not be able to forge lines or control the terminal.
func quotePath(path string) string {
	if quoted := strconv.Quote(path); quoted != `"`+path+`"` {
		return quoted
	}
	return path
}
