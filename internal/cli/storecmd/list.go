package storecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// storedDirectory is an item of the output of `store list`.
type storedDirectory struct {
	Namespace string `json:"namespace"`
	ID        string `json:"id"`
	// Recovered is the writer of recovered changes.
	Recovered string       `json:"recovered,omitempty"`
	Kind      records.Kind `json:"kind,omitempty"`
	Name      string       `json:"name,omitempty"`
	Owner     string       `json:"owner,omitempty"`
	State     string       `json:"state"`
	// Parent is set for a fork.
	Parent storedParent `json:"parent,omitzero"`
	// Problem is why the head cannot be read, or what it says about damage.
	Problem     string             `json:"problem,omitempty"`
	Record      int64              `json:"record"`
	DeletedAt   time.Time          `json:"deletedAt,omitzero"`
	Base        grant.Base         `json:"base,omitzero"`
	Bytes       int64              `json:"bytes"`
	Checkpoints []storedCheckpoint `json:"checkpoints"`
}

type storedParent struct {
	ID         string `json:"id"`
	Name       string `json:"name"`
	Checkpoint int64  `json:"checkpoint"`
}

type storedCheckpoint struct {
	Number     int64     `json:"number"`
	SavedAt    time.Time `json:"savedAt"`
	AddedBytes int64     `json:"addedBytes"`
	Note       string    `json:"note,omitempty"`
	RewoundTo  int64     `json:"rewoundTo,omitempty"`
	// PromotedFrom is the name of a fork. Pinned is true if a user has pinned the checkpoint.
	PromotedFrom string `json:"promotedFrom,omitempty"`
	Pinned       bool   `json:"pinned,omitempty"`
	Forks        int    `json:"forks,omitempty"`
}

type listOptions struct {
	format      printer.Format
	checkpoints bool
}

func newList(open BucketOpener) *cobra.Command {
	var o listOptions
	cmd := &cobra.Command{
		Use:   "list STORE [NAMESPACE[/NAME]]",
		Short: "List the workspaces, snapshots and checkpoints in a store",
		Long: `list reads only the records. A directory is Stored, Locked by a node, Retained after the deletion
of its object, Purged, or Unreadable. Recovered changes are those of a node that has returned
after a takeover. Names and notes with special characters are quoted.`,
		Example: `  node-mounts store list /backup/2026-01-31
  node-mounts store list 's3://my-bucket/store?region=eu-west-1'
  node-mounts store list /backup/2026-01-31 team-a/ada/app --checkpoints`,
		Args: cmdline.ArgsBetween(1, 2, "a STORE"),
		RunE: withStore(open, func(cmd *cobra.Command, from location, args []string) error {
			return o.run(cmd.Context(), cmd.OutOrStdout(), cmd.ErrOrStderr(), from, parseSelection(args))
		}),
	}
	cmd.Flags().BoolVar(&o.checkpoints, "checkpoints", false, "show a row for each checkpoint")
	o.format.AddFlag(cmd, printer.Table, printer.JSON, printer.YAML)
	return cmd
}

func (o *listOptions) run(ctx context.Context, out, errOut io.Writer, from location, s selection) error {
	store, err := from.read(ctx)
	if err != nil {
		return err
	}
	selected, err := s.find(ctx, store)
	if err != nil {
		return err
	}
	read := func(ctx context.Context, d backup.Directory) (storedDirectory, error) {
		return readStoredDirectory(ctx, store, d)
	}
	all := []storedDirectory{}
	for d, item := range eachWithProgress(ctx, "listing", selected, read) {
		if errors.Is(item.Err, fs.ErrNotExist) {
			continue
		}
		if item.Err != nil {
			return fmt.Errorf("read %s: %w", cmdline.QuotePath(d.String()), item.Err)
		}
		all = append(all, item.Value)
	}
	switch {
	case o.format.IsStructured():
		return printer.WriteDocument(out, o.format, all)
	case len(all) == 0:
		fmt.Fprintln(errOut, "found nothing: STORE has a directory for each namespace, and a workspace is selected as NAMESPACE/NAME or NAMESPACE/USER/NAME; a backup is BACKUPS/YYYY-MM-DD")
		return nil
	case o.checkpoints:
		return printStoredCheckpoints(out, all)
	}
	return printStoredDirectories(out, all)
}

func readStoredDirectory(ctx context.Context, store storage.Storage, d backup.Directory) (storedDirectory, error) {
	r, headErr := backup.BestRecord(ctx, d.In(store))
	if isStorageError(headErr) || errors.Is(headErr, fs.ErrNotExist) {
		return storedDirectory{}, headErr
	}
	object := r.Object
	if d.Recovered != "" {
		workspace, _ := backup.BestRecord(ctx, d.Enclosing().In(store)) // its own row has the error
		object = workspace.Object
	}
	item := storedDirectory{
		Namespace: d.Namespace, ID: d.ID, Recovered: d.Recovered, Kind: object.Kind, Name: object.Name, Owner: object.Owner,
		State: stateOf(d, r), Record: r.Number, DeletedAt: r.DeletedAt, Base: r.Base, Bytes: pack.TotalSize(r.AllPacks()),
		Parent:      storedParent{ID: object.Parent.ID, Name: object.Parent.Name, Checkpoint: object.Parent.Checkpoint},
		Checkpoints: []storedCheckpoint{},
	}
	switch {
	case headErr != nil:
		item.State = "Unreadable"
		item.Problem = headErr.Error()
	case r.Damage.Exists() || len(r.Missing) > 0:
		item.Problem = pack.ErrDamaged.Error()
	}
	for _, c := range r.Checkpoints {
		pin := r.PinOf(c.Number)
		item.Checkpoints = append(item.Checkpoints, storedCheckpoint{
			Number: c.Number, SavedAt: c.SavedAt, AddedBytes: c.Added, Note: c.Note, RewoundTo: c.RewoundTo,
			PromotedFrom: c.PromotedFrom, Pinned: pin.ObjectUID != "", Forks: len(pin.Forks),
		})
	}
	return item, nil
}

func stateOf(d backup.Directory, r records.Record) string {
	switch {
	case d.Recovered != "":
		return "Recovered"
	case r.Purged:
		return "Purged"
	case r.IsDeleted(), r.SetAside:
		return "Retained"
	case r.IsOpen():
		return "Locked"
	}
	return "Stored"
}

// row returns the cells that identify a directory, followed by more. Each is quoted if it has special characters.
func (d storedDirectory) row(more ...string) []string {
	cells := append([]string{d.Namespace, objectname.Plain(d.Name), d.ID, d.Recovered}, more...)
	for i, cell := range cells {
		cells[i] = cmdline.QuotePath(cell)
	}
	return cells
}

func formatSavedAt(c storedCheckpoint) string { return c.SavedAt.UTC().Format(time.RFC3339) }

func printStoredDirectories(out io.Writer, all []storedDirectory) error {
	var rows [][]string
	var hasRecovered, hasFork, hasProblem bool
	for _, d := range all {
		count := strconv.Itoa(len(d.Checkpoints))
		savedAt := ""
		if len(d.Checkpoints) > 0 {
			savedAt = formatSavedAt(d.Checkpoints[len(d.Checkpoints)-1])
		}
		rows = append(rows, d.row(string(d.Kind), objectname.Plain(d.Parent.Name), d.Owner, d.State, count, savedAt, cmdline.FormatBytes(d.Bytes), d.Problem))
		hasRecovered = hasRecovered || d.Recovered != ""
		hasFork = hasFork || d.Parent.ID != ""
		hasProblem = hasProblem || d.Problem != ""
	}
	head := []string{"NAMESPACE", "NAME", "ID", "RECOVERED", "KIND", "PARENT", "OWNER", "STATE", "CHECKPOINTS", "SAVED", "STORED", "PROBLEM"}
	return printer.WriteColumns(out, head, rows,
		printer.ShownIf(hasRecovered, "RECOVERED"), printer.ShownIf(hasFork, "PARENT"), printer.ShownIf(hasProblem, "PROBLEM"))
}

func printStoredCheckpoints(out io.Writer, all []storedDirectory) error {
	var rows [][]string
	hasRecovered := false
	for _, d := range all {
		for _, c := range d.Checkpoints {
			rewoundTo := ""
			if c.RewoundTo != 0 {
				rewoundTo = strconv.FormatInt(c.RewoundTo, 10)
			}
			rows = append(rows, d.row(strconv.FormatInt(c.Number, 10), formatSavedAt(c), cmdline.FormatBytes(c.AddedBytes), rewoundTo, c.Note))
		}
		hasRecovered = hasRecovered || d.Recovered != ""
	}
	head := []string{"NAMESPACE", "NAME", "ID", "RECOVERED", "CHECKPOINT", "SAVED", "ADDED", "REWOUND-TO", "NOTE"}
	return printer.WriteColumns(out, head, rows, printer.ShownIf(hasRecovered, "RECOVERED"))
}
