package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cli/sizeflag"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// maxNoteBytes is the API's limit on a Workspace's spec.saveNote.
const maxNoteBytes = 200

// recentDrop is for how long save warns of a dropped checkpoint. Most are dropped between two calls, by the node.
const recentDrop = 24 * time.Hour

// workspaceChange is one run of a command that requests something of a workspace, and waits.
type workspaceChange struct {
	*operation
	name     string
	caller   *v1alpha1.Author
	requests *client.Workspaces // which shows its progress
}

// addWorkspaceChangeFlags adds the flags of a command that calls changeWorkspace.
func (f *operationFlags) addWorkspaceChangeFlags(cmd *cobra.Command) {
	f.addUserFlags(cmd)
	f.clusterFlags.addFlags(cmd)
	f.format.AddFlag(cmd, printer.Text, printer.JSON, printer.YAML)
	f.addTimeoutFlag(cmd, defaultSnapshotWait)
}

// changeWorkspace runs do on the named workspace, and then warns of the workspace's problems. It needs no Pod.
func (f *operationFlags) changeWorkspace(cmd *cobra.Command, name string, do func(context.Context, workspaceChange) error) error {
	return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error { return o.change(ctx, o.objectName(name), do) })
}

// change calls do, and then warns of the workspace's problems.
func (o *operation) change(ctx context.Context, name string, do func(context.Context, workspaceChange) error) error {
	if o.actsFor.Name != "" {
		w, err := o.workspaces().Require(ctx, o.namespace, name)
		if err != nil {
			return err
		}
		if err := o.checkOwner(name, w.Spec.Access); err != nil {
			return err
		}
	}
	caller, err := client.WhoAmI(ctx, o.client.AuthenticationV1())
	if err != nil {
		return err
	}
	c := workspaceChange{operation: o, name: name, caller: caller, requests: o.workspaces()}
	o.progress.Show("waiting for the workspace " + client.PlainName(name))
	showSaved := o.saveProgress("workspace", name)
	c.requests.Progress = func(w *v1alpha1.Workspace) {
		if w.Status.TotalBytes > 0 {
			showSaved(w.Status.WrittenBytes, w.Status.TotalBytes)
		}
	}
	err = do(ctx, c)
	if err == nil {
		o.warnOfLoss(ctx, name)
	}
	return err
}

// print prints the document with -o json or yaml, and otherwise the text.
func (c workspaceChange) print(document any, text string) error {
	return c.printFor(c.name, document, text)
}

// printFor prints a result about the named workspace: the document with -o json or yaml, and otherwise the text.
func (c workspaceChange) printFor(name string, document any, text string) error {
	if c.format.IsStructured() {
		return printer.WriteDocument(c.out, c.format, document)
	}
	_, err := fmt.Fprintf(c.out, "workspace/%s %s\n", client.PlainName(name), text)
	return err
}

func (c workspaceChange) checkpoint(number int64) client.Checkpoint {
	return client.Checkpoint{Namespace: c.namespace, Workspace: c.name, Number: number}
}

// checkpointOrSave returns the checkpoint with this number, or for 0 saves the present state.
func (c workspaceChange) checkpointOrSave(ctx context.Context, number int64) (client.Checkpoint, error) {
	if number != 0 {
		return c.checkpoint(number), nil
	}
	saved, err := c.requests.Save(ctx, c.namespace, c.name, "", c.caller)
	if err == nil && saved.Number == 0 {
		missing := &client.MountError{Reason: v1alpha1.ReasonCheckpointNotFound, Message: "the workspace " + c.name + " has no checkpoint yet"}
		return saved, cmdline.WithHint(missing, "mount it once, because the store lacks its base")
	}
	return saved, err
}

// warnOfDrops reports the checkpoints that a workspace has lost for lack of space, unless the last drop is older than maxAge.
func (o *operation) warnOfDrops(ctx context.Context, name string, maxAge time.Duration) {
	w, err := o.workspaces().Get(ctx, o.namespace, name)
	if err != nil { // the command itself has succeeded
		return
	}
	dropped := w.Status.DroppedCheckpoints
	if dropped.Count == 0 || time.Since(dropped.LastDroppedAt.Time) > maxAge {
		return
	}
	problem := fmt.Errorf("workspace %s: %s dropped to fit the history's budget, most recently at %s",
		name, cmdline.Plural(int(dropped.Count), "checkpoint was", "checkpoints were"), dropped.LastDroppedAt.UTC().Format(time.RFC3339))
	warn(o.errOut, cmdline.WithHint(problem, "`node-mounts pin` keeps a checkpoint, and `node-mounts grant --history-budget` makes room for more"))
}

func newSave() *cobra.Command {
	var f operationFlags
	var note string
	cmd := &cobra.Command{
		Use:   "save WORKSPACE",
		Short: "Store a workspace's changes now, and wait",
		Long: `save returns once everything that was written to a workspace is in the store, and
prints the number of that checkpoint. If its Pod has ended, it waits for the final save. It warns
if checkpoints were dropped within the last day because the history exceeded its budget.`,
		Example: `  node-mounts save ada
  node-mounts save ada --note "tests pass" -o json`,
		Args: cmdline.ArgsBetween(1, 1, "a WORKSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkNote(note); err != nil {
				return err
			}
			return f.changeWorkspace(cmd, args[0], func(ctx context.Context, c workspaceChange) error {
				saved, err := c.requests.Save(ctx, c.namespace, c.name, note, c.caller)
				if err != nil {
					return err
				}
				c.warnOfDrops(ctx, c.name, recentDrop)
				if saved.Number == 0 {
					return c.print(saved, "has no checkpoint yet, and nothing to save: its first one needs a mount, because the store lacks its base")
				}
				return c.print(saved, fmt.Sprintf("saved: checkpoint %d", saved.Number))
			})
		},
	}
	cmd.Flags().StringVar(&note, "note", "", "describes the checkpoint, in one line of at most 200 bytes")
	f.addWorkspaceChangeFlags(cmd)
	return cmd
}

// checkNote does not quote the note, which may be private.
func checkNote(note string) error {
	isOneLine := utf8.ValidString(note) && !strings.ContainsFunc(note, unicode.IsControl)
	if !isOneLine || len(note) > maxNoteBytes {
		return cmdline.Usage(fmt.Errorf("--note must be one line of at most %d bytes, without control characters", maxNoteBytes), "")
	}
	return nil
}

// parseCheckpointNumber parses the number of a saved checkpoint.
func parseCheckpointNumber(text string) (int64, error) {
	number, err := strconv.ParseInt(text, 10, 64)
	if err != nil || number < 1 {
		return 0, cmdline.Usage(fmt.Errorf("%.80q is not the number of a checkpoint", text), "`node-mounts checkpoints` lists them")
	}
	return number, nil
}

// addCheckpointNumberFlag adds a flag that stays 0 only if it is not passed.
func addCheckpointNumberFlag(cmd *cobra.Command, number *int64, name, usage string) {
	cmd.Flags().Int64Var(number, name, 0, usage)
	cmdline.CheckFlag(cmd, name, func(text string) error {
		_, err := parseCheckpointNumber(text)
		return err
	})
}

func newRewind() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "rewind WORKSPACE CHECKPOINT",
		Short: "Give a workspace the content of an earlier checkpoint",
		Long: `rewind saves a workspace, and then gives it the content of a checkpoint that "node-mounts
checkpoints" lists. It prints the command that undoes it.

A mounted workspace is unmounted and mounted again. If a process has an open file or its working
directory there, nothing changes, and the error names the process. Under gVisor, the rewind
happens all the same, and that process gets I/O errors.

After --timeout or an interrupt, it cancels the rewind, and reports whether that was in time.`,
		Example: `  node-mounts rewind ada 12`,
		Args:    cmdline.ArgsBetween(2, 2, "a WORKSPACE and the number of a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			number, err := parseCheckpointNumber(args[1])
			if err != nil {
				return err
			}
			return f.changeWorkspace(cmd, args[0], func(ctx context.Context, c workspaceChange) error {
				rewound, err := c.requests.Rewind(ctx, c.checkpoint(number), c.caller)
				if err != nil {
					return c.explainUnknownResult(err, c.name, "rewind")
				}
				return c.printRewound(rewound, "rewound", fmt.Sprint(number))
			})
		},
	}
	f.addWorkspaceChangeFlags(cmd)
	return cmd
}

// printRewound prints the result of a rewind or a promotion. source names the checkpoint or the fork.
func (c workspaceChange) printRewound(r client.Rewound, verb, source string) error {
	name := r.Checkpoint.Workspace
	undo := fmt.Sprintf("%s rewind %s %d", programName, c.workspaceArgs(name), r.Previous.Number)
	dropped := describeDropped("these changes", r.Changed) + describeDropped("the changes in these ignored paths", r.Ignored)
	return c.printFor(name, r, fmt.Sprintf("%s: checkpoint %d has the content of %s\n%sTo undo that:\n  %s", verb, r.Checkpoint.Number, source, dropped, undo))
}

// describeDropped returns the lines that list what a promotion has dropped, or "".
func describeDropped(what string, list client.PathList) string {
	switch {
	case len(list.Paths) == 0 && list.More == 0:
		return ""
	case len(list.Paths) == 0:
		return fmt.Sprintf("It has dropped %s:\n  %d, whose names could not be read\n", what, list.More)
	}
	text := fmt.Sprintf("It has dropped %s:\n  %s\n", what, strings.Join(list.Paths, "\n  "))
	if list.More > 0 {
		text += fmt.Sprintf("  and %d more\n", list.More)
	}
	return text
}

// explainUnknownResult adds where to find the result of a request, if err does not have it. field is that of the status.
func (c workspaceChange) explainUnknownResult(err error, workspace, field string) error {
	if !errors.Is(err, client.ErrMayStillHappen) && !errors.Is(err, client.ErrOvertaken) {
		return err
	}
	object := c.kubectlArgs(client.PodRef{Namespace: c.namespace, Name: workspace})
	hint := fmt.Sprintf("`kubectl get workspace %s -o yaml` has the result once status.%s.request has reached spec.%[2]s.request", object, field)
	if errors.Is(err, context.Canceled) { // printError omits whatever wraps an interrupt
		return errors.Join(context.Canceled, cmdline.WithHint(cmdline.Except(err, context.Canceled), hint))
	}
	return cmdline.WithHint(err, hint)
}

func newDropHistory() *cobra.Command {
	var f operationFlags
	var before int64
	cmd := &cobra.Command{
		Use:   "drop-history WORKSPACE",
		Short: "Remove a workspace's earlier checkpoints, and the deleted files in them, for good",
		Long: `drop-history saves a workspace, and removes all earlier checkpoints from the store, with the
data that only they have. That cannot be undone. Use it after you have deleted a file that must
not be kept, such as a key. It lists what may still have such a file. It is refused if one of
those checkpoints is pinned, or has forks.`,
		Example: `  node-mounts drop-history ada
  node-mounts drop-history ada --before 12`,
		Args: cmdline.ArgsBetween(1, 1, "a WORKSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.changeWorkspace(cmd, args[0], func(ctx context.Context, c workspaceChange) error {
				remains, err := c.dropHistory(ctx, before)
				if err != nil {
					return c.explainUnknownResult(err, c.name, "dropHistory")
				}
				return c.print(remains, "history dropped\n"+describeRemains(remains))
			})
		},
	}
	addCheckpointNumberFlag(cmd, &before, "before", "`number` of the oldest checkpoint to keep (default: save, and keep only that)")
	f.addWorkspaceChangeFlags(cmd)
	return cmd
}

func (c workspaceChange) dropHistory(ctx context.Context, before int64) (client.Remains, error) {
	if before == 0 {
		return c.requests.DropHistory(ctx, c.namespace, c.name, c.caller)
	}
	return c.requests.DropHistoryBefore(ctx, c.checkpoint(before), c.caller)
}

func describeRemains(remains client.Remains) string {
	lines := []string{"Its earlier files may remain in:"}
	for _, name := range remains.Snapshots {
		lines = append(lines, "mountsnapshot/"+client.PlainName(name)+", until `node-mounts delete snapshot` purges it")
	}
	for _, writer := range remains.Recovered {
		lines = append(lines, "the recovered changes of "+writer+", until spec.discard lists that writer")
	}
	lines = append(lines, "copies and workspaces that have started from one of its snapshots",
		"retained snapshots, and snapshots of its forks", "its parent and its own forks, if it is a fork", "backups of the store")
	return strings.Join(lines, "\n  ")
}

// historyFlags holds the flags that set a workspace's history.
type historyFlags struct {
	last, hourly, daily int32
	budget              sizeflag.Flag
}

func (h *historyFlags) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Int32Var(&h.last, "keep-last", 0, "how many of a workspace's newest checkpoints are kept, from 1 to 200 (default: as before, or 100)")
	f.Int32Var(&h.hourly, "keep-hourly", 0, "for how many hours with a save one checkpoint is kept, up to 48 (default: as before, or 24)")
	f.Int32Var(&h.daily, "keep-daily", 0, "for how many days with a save one checkpoint is kept, up to 30 (default: as before, or 7)")
	h.budget = sizeflag.Flag{Least: "1Mi", Most: "64Ti"}
	f.Var(&h.budget, "history-budget", "space in the store for a workspace's older checkpoints, such as 20Gi (default: as before, or four times its size)")
	checkRange(cmd, "keep-last", 1, 200)
	checkRange(cmd, "keep-hourly", 0, 48)
	checkRange(cmd, "keep-daily", 0, 30)
}

func checkRange(cmd *cobra.Command, flag string, least, most int) {
	cmdline.CheckFlag(cmd, flag, func(text string) error {
		if n, err := strconv.Atoi(text); err != nil || n < least || n > most {
			return fmt.Errorf("must be from %d to %d", least, most)
		}
		return nil
	})
}

// history returns the zero value if none of the flags is passed.
func (h *historyFlags) history(cmd *cobra.Command) v1alpha1.History {
	history := v1alpha1.History{KeepLast: h.last, Budget: h.budget.Size}
	if cmd.Flags().Changed("keep-hourly") {
		history.KeepHourly = &h.hourly
	}
	if cmd.Flags().Changed("keep-daily") {
		history.KeepDaily = &h.daily
	}
	return history
}
