package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
)

// namesTimeout is how long the result of a promotion waits for the names of its paths.
const namesTimeout = 10 * time.Second

var (
	// ErrMayStillHappen means that a rewind or a drop of history was requested, and is not known to have ended.
	ErrMayStillHappen = errors.New("it may still happen")
	// ErrOvertaken means that a later request replaced the result in the Workspace's status, so the outcome of the
	// caller's request is unknown.
	ErrOvertaken = errors.New("another caller's request has followed, so the result is unknown")
)

// Save stores the changes of a mounted workspace, or waits for the final save of an unmounted workspace. The returned
// checkpoint contains everything that was written before the call, unless its Omitted is set. If no file changed and
// the note is empty or unchanged, Save returns the newest existing checkpoint.
//
// A workspace whose image or Git base is not stored needs a
// mount before its first checkpoint. Until then, Save drops the note and returns the Number 0, which only [Export]
// accepts.
//
// A note is limited to 200 bytes, without control characters. Pass the result of [WhoAmI] as caller, or nil for a
// service. A failed save returns a [*MountError].
func (c *Workspaces) Save(ctx context.Context, namespace, name, note string, caller *v1alpha1.Author) (Checkpoint, error) {
	// The spec has room for one note, so that of a pending request must not be replaced.
	keepsNotes := func(w *v1alpha1.Workspace) bool {
		hasEnded := w.Status.SaveRequest >= w.Spec.SaveRequest
		return hasEnded || w.Spec.SaveNote == "" || w.Spec.SaveNote == note
	}
	requested, err := c.updateWhen(ctx, namespace, name, caller, keepsNotes, func(w *v1alpha1.Workspace) {
		w.Spec.SaveRequest = max(w.Spec.SaveRequest, w.Status.SaveRequest) + 1
		w.Spec.SaveNote = note
	})
	if err != nil {
		return Checkpoint{}, err
	}
	w, err := c.follow(ctx, requested, func(w *v1alpha1.Workspace) bool { return w.Status.SaveRequest >= requested.Spec.SaveRequest })
	if err != nil {
		return Checkpoint{}, err
	}
	if w.Status.SaveRequestError != "" {
		return Checkpoint{}, &MountError{Reason: v1alpha1.ReasonSaveFailed, Message: w.Status.SaveRequestError}
	}
	saved := checkpointOf(w, w.Status.SaveRequestCheckpoint)
	if saved.Number > 0 {
		saved.Note = note
	}
	return saved, nil
}

// checkpointOf returns a checkpoint in the status of w.
func checkpointOf(w *v1alpha1.Workspace, c v1alpha1.Checkpoint) Checkpoint {
	var omitted string
	if c.Number == w.Status.Checkpoint.Number { // Status.Omitted describes the newest checkpoint
		omitted = w.Status.Omitted
	}
	return Checkpoint{
		Namespace: w.Namespace, Workspace: w.Name, Number: c.Number, Digest: c.Digest, SavedAt: c.SavedAt.UTC(),
		AddedBytes: c.AddedBytes, RewoundTo: c.RewoundTo, PromotedFrom: c.PromotedFrom, Omitted: omitted,
	}
}

// requireSaved refuses the number 0, which the API would take for a field that is not set.
func (c Checkpoint) requireSaved() error {
	if c.Number > 0 {
		return nil
	}
	return &MountError{Reason: v1alpha1.ReasonCheckpointNotFound, Message: fmt.Sprintf("the workspace %s has no checkpoint %d: numbers start at 1", c.Workspace, c.Number)}
}

// Rewound is the result of a rewind or a promotion.
type Rewound struct {
	// Checkpoint is the new checkpoint that the rewind added.
	Checkpoint Checkpoint `json:"checkpoint"`
	// Previous is the state before the rewind, including changes that were not saved yet. To undo the rewind, rewind to
	// Previous.
	Previous Checkpoint `json:"previous"`
	// Changed and Ignored are what a promotion has dropped of the workspace's own changes, which Previous still contains.
	// [v1alpha1.RewindResult] describes them.
	Changed PathList `json:"changed,omitzero"`
	Ignored PathList `json:"ignored,omitzero"`
}

// PathList names up to 20 of some paths in a workspace.
type PathList struct {
	// Paths are relative to the workspace, and that of a directory ends with a slash. A path with special characters is
	// quoted, and a long one is shortened at its start. "./" means that the comparison has failed.
	Paths []string `json:"paths,omitempty"`
	// More is the number of paths that are not listed. It counts all of them if the caller could not use an [Export].
	More int64 `json:"more,omitempty"`
}

func newPathList(paths []string, count int64) PathList {
	return PathList{Paths: paths, More: max(count-int64(len(paths)), 0)}
}

// Rewind restores a workspace's files to a checkpoint. If the workspace is mounted, Rewind waits until the Pod sees the
// restored files. Pass the result of [WhoAmI] as caller, or nil for a service. A refusal is a [*MountError], such as
// [v1alpha1.ReasonWorkspaceBusy] or [v1alpha1.ReasonCheckpointNotFound].
//
// If ctx ends first, Rewind cancels the request, which takes up to 10 more seconds. If the rewind completes before the
// cancellation, Rewind succeeds. An error means that the rewind did not happen and never will, unless the error wraps
// [ErrMayStillHappen] or [ErrOvertaken].
func (c *Workspaces) Rewind(ctx context.Context, to Checkpoint, caller *v1alpha1.Author) (Rewound, error) {
	return c.rewind(ctx, to.Workspace, to, nil, caller)
}

// rewind rewinds the named workspace. With a checkpoint of another workspace, that is a promotion.
func (c *Workspaces) rewind(ctx context.Context, name string, to Checkpoint, options []Option, caller *v1alpha1.Author) (Rewound, error) {
	if err := to.requireSaved(); err != nil {
		return Rewound{}, err
	}
	isFree := func(w *v1alpha1.Workspace) bool { return w.Prepared() && !w.HasRewindRequest() }
	var sent *v1alpha1.Workspace
	w, err := c.updateWhen(ctx, to.Namespace, name, caller, isFree, func(w *v1alpha1.Workspace) {
		number := max(w.Spec.Rewind.Request, w.Status.Rewind.Request) + 1
		w.Spec.Rewind = v1alpha1.RewindRequest{Request: number, Checkpoint: to.Number, Digest: to.Digest}
		if slices.Contains(options, Force) {
			w.Spec.Rewind.ForceRequest = number
		}
		if slices.Contains(options, OverwriteIgnored) {
			w.Spec.Rewind.OverwriteIgnoredRequest = number
		}
		if to.Workspace != name {
			w.Spec.Rewind.Fork = to.Workspace
		}
		sent = w
	})
	if err != nil && !errors.Is(err, errUnconfirmed) {
		return Rewound{}, err
	}
	request := sent.Spec.Rewind.Request
	if err == nil {
		w, err = c.follow(ctx, w, hasRewindEnded(request))
	}
	if apierrors.IsNotFound(err) { // the request has gone with its object
		return Rewound{}, err
	}
	if err != nil {
		return c.cancelRewind(ctx, sent, caller, err)
	}
	return c.rewindResult(ctx, w, request)
}

func hasRewindEnded(request int64) func(*v1alpha1.Workspace) bool {
	return func(w *v1alpha1.Workspace) bool { return w.Status.Rewind.Request >= request }
}

func (c *Workspaces) rewindResult(ctx context.Context, w *v1alpha1.Workspace, request int64) (Rewound, error) {
	result := w.Status.Rewind
	names := c.readOverwritten(ctx, w, request)
	result.Message = cmp.Or(names.Message, result.Message)
	if err := requestError(result.RequestResult, request); err != nil {
		return Rewound{}, err
	}
	return Rewound{
		Checkpoint: checkpointOf(w, result.Checkpoint), Previous: checkpointOf(w, result.Previous),
		Changed: newPathList(names.Changed, result.Changed), Ignored: newPathList(names.Ignored, result.Ignored),
	}, nil
}

// readOverwritten returns the names of the paths that the result of a request counts. After any failure it returns the
// zero value, because the caller must still get that result.
func (c *Workspaces) readOverwritten(ctx context.Context, w *v1alpha1.Workspace, request int64) export.Overwritten {
	result := w.Status.Rewind
	showsPaths := result.Succeeded() || result.Reason == v1alpha1.ReasonParentChanged
	if result.Request != request || !showsPaths || result.Changed+result.Ignored == 0 {
		return export.Overwritten{}
	}
	ctx, cancel := context.WithTimeout(ctx, namesTimeout)
	defer cancel()
	e := Export{API: c.api, Namespace: w.Namespace, Spec: v1alpha1.MountExportSpec{Access: w.Spec.Access, WorkspaceName: w.Name}}
	lines, _, err := downloadLines[export.Overwritten](ctx, e, export.Promotion, export.Options{})
	if err != nil || len(lines) != 1 || lines[0].Request != request {
		return export.Overwritten{}
	}
	return lines[0]
}

// requestError returns nil if result shows the success of this request.
func requestError(result v1alpha1.RequestResult, request int64) error {
	if result.Request != request {
		return ErrOvertaken
	}
	if !result.Succeeded() {
		return &MountError{Reason: result.Reason, Message: result.Message}
	}
	return nil
}

// cancelRewind cancels the request in sent, which may or may not have reached the API server, and returns how it has
// ended. cause is why the caller has stopped waiting.
func (c *Workspaces) cancelRewind(ctx context.Context, sent *v1alpha1.Workspace, caller *v1alpha1.Author, cause error) (Rewound, error) {
	if ctx.Err() != nil {
		cause = ctx.Err() // without the state of the wait, which is outdated by the result
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	own := sent.Spec.Rewind
	canceled := own
	canceled.Cancel = true
	// A request that has not arrived yet is written as canceled, so that it cannot arrive later.
	w, err := c.update(ctx, sent.Namespace, sent.Name, caller, func(w *v1alpha1.Workspace) {
		isOwnOrEarlier := w.Spec.Rewind == own || w.Spec.Rewind.Request < own.Request
		if w.UID == sent.UID && isOwnOrEarlier {
			w.Spec.Rewind = canceled
		}
	})
	if err == nil && w.Spec.Rewind != canceled {
		return Rewound{}, errors.Join(cause, ErrOvertaken)
	}
	if err == nil {
		w, err = c.follow(ctx, w, hasRewindEnded(own.Request))
	}
	if err != nil {
		return Rewound{}, errors.Join(cause, fmt.Errorf("the cancellation of the rewind is not confirmed, so %w", ErrMayStillHappen))
	}
	rewound, err := c.rewindResult(ctx, w, own.Request)
	if err != nil {
		return Rewound{}, errors.Join(cause, err)
	}
	return rewound, nil
}

// Remains lists the places that may still contain files of a dropped history. The list is not complete: the files may
// also be in backups of the store, in retained snapshots, in snapshots of the workspace's forks, and in copies and
// workspaces that started from any of those snapshots.
type Remains struct {
	// Snapshots lists the names of the workspace's MountSnapshots.
	Snapshots []string `json:"snapshots"`
	// Recovered lists the writers in the workspace's status.recovered.
	Recovered []string `json:"recovered"`
}

// DropHistory saves a workspace, and permanently deletes all earlier checkpoints and the data that only they use. Pass
// the result of [WhoAmI] as caller, or nil for a service.
//
// A refusal is a [*MountError], with [v1alpha1.ReasonCheckpointPinned] if one of those checkpoints is pinned or forked.
// After an error that wraps [ErrMayStillHappen], the checkpoints may still be deleted later.
func (c *Workspaces) DropHistory(ctx context.Context, namespace, name string, caller *v1alpha1.Author) (Remains, error) {
	newest, err := c.Save(ctx, namespace, name, "", caller)
	if err != nil || newest.Number == 0 {
		return Remains{}, err
	}
	// The request names the checkpoint, so that it takes no later ones if it is carried out late.
	return c.DropHistoryBefore(ctx, newest, caller)
}

// DropHistoryBefore permanently deletes the checkpoints before oldest, and the data that only they use. It does not
// save the workspace. [Workspaces.DropHistory] documents caller and the errors.
func (c *Workspaces) DropHistoryBefore(ctx context.Context, oldest Checkpoint, caller *v1alpha1.Author) (Remains, error) {
	if err := oldest.requireSaved(); err != nil {
		return Remains{}, err
	}
	isFree := func(w *v1alpha1.Workspace) bool { return w.Prepared() && !w.HasDropHistoryRequest() }
	var request int64
	w, err := c.updateWhen(ctx, oldest.Namespace, oldest.Workspace, caller, isFree, func(w *v1alpha1.Workspace) {
		request = max(w.Spec.DropHistory.Request, w.Status.DropHistory.Request) + 1
		w.Spec.DropHistory = v1alpha1.DropHistoryRequest{Request: request, Before: oldest.Number, Digest: oldest.Digest}
	})
	if err != nil && !errors.Is(err, errUnconfirmed) {
		return Remains{}, err
	}
	if err == nil {
		w, err = c.follow(ctx, w, func(w *v1alpha1.Workspace) bool { return w.Status.DropHistory.Request >= request })
	}
	if err != nil {
		return Remains{}, errors.Join(err, fmt.Errorf("the drop is not confirmed, but %w", ErrMayStillHappen))
	}
	if err := requestError(w.Status.DropHistory, request); err != nil {
		return Remains{}, err
	}
	return c.findRemains(ctx, w, oldest.Number)
}

// findRemains returns what may contain files of the checkpoints of w before oldest.
func (c *Workspaces) findRemains(ctx context.Context, w *v1alpha1.Workspace, oldest int64) (Remains, error) {
	snapshots, err := list[v1alpha1.MountSnapshot](ctx, c.api.Get(), snapshotsResource, w.Namespace)
	if err != nil {
		return Remains{}, fmt.Errorf("the history is dropped, but what remains of it is unknown: %w", err)
	}
	var remains Remains
	for _, snapshot := range snapshots {
		if of := snapshot.Spec.Workspace; of != nil && of.Name == w.Name && of.Checkpoint < oldest {
			remains.Snapshots = append(remains.Snapshots, snapshot.Name)
		}
	}
	for _, changes := range w.Status.Recovered {
		remains.Recovered = append(remains.Recovered, changes.Writer)
	}
	return remains, nil
}

// errUnconfirmed marks the error of a write that the API server may have applied.
var errUnconfirmed = errors.New("the API server has not confirmed the request")

// markUnconfirmed adds errUnconfirmed to the error of a write, unless that is nil or a refusal.
func markUnconfirmed(err error) error {
	refusals := []func(error) bool{apierrors.IsConflict, apierrors.IsInvalid, apierrors.IsForbidden, apierrors.IsUnauthorized, apierrors.IsNotFound}
	isRefusal := slices.ContainsFunc(refusals, func(is func(error) bool) bool { return is(err) })
	_, lacksStore := errors.AsType[*MountError](err)
	if err == nil || isRefusal || lacksStore {
		return err
	}
	return fmt.Errorf("%w: %w", errUnconfirmed, err)
}
