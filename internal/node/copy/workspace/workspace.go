package workspace

import (
	"context"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// workspace is one copy of a workspace, from Opening until Released. Its ID is the writer's ID in the store, and is
// never used for a second opening.
type workspace struct {
	manager *Manager
	copy    Copy
	id      string
	name    string // overlay.Record.Name
	pod     plan.Ref
	// wake makes the saver look at the state before its next step is due.
	wake chan struct{}
	// session ends with the agent, so the next one fences the commits whose results it has not seen.
	session records.Session

	// Manager.mu guards the fields below.

	state  State
	status Status
	base   baseState

	// These are what the agent has last said of the Pod. granted is true while the Pod's grant contains the entry with this
	// key, and inUse while one of its processes may be able to write to the copy.
	key      plan.CopyKey
	granted  bool
	inUse    bool
	interval time.Duration // 0 for the default

	// parent is the digest of the last checkpoint that is known to be committed, or "".
	parent string
	// isSaving is true during a periodic or requested save.
	isSaving bool
	// pauseBackoff is the zero value unless a save has exceeded the limit on its pause since the last that succeeded.
	pauseBackoff pauseBackoff
	// wasTakenOver is true from Superseded or Recovering on, and so also in the Releasing that follows.
	wasTakenOver bool
	// hasFailed is true if the copy was superseded because its filesystem has failed.
	hasFailed bool
	// interruptFinalSave cancels the final save, if one is running.
	interruptFinalSave context.CancelFunc
	// requests counts the requested saves that wait for their turn. interruptPrune cancels the prune or the
	// drop of history, if one is running.
	requests       int
	interruptPrune context.CancelFunc
	// urgentSaves are the requests for an urgent save that the saver has not started yet.
	urgentSaves []chan struct{}
	// pending is from the last record that was read.
	pending stored.Requests
	// noticedRecord is from the last call of Manager.NoticeRecord.
	noticedRecord int64
	// nextRead is when the saver reads the newest record even if the copy has not changed.
	nextRead time.Time
	// failedRewind is a rewind that the node has aborted, while the store still has it as pending. It is not started
	// again, so a store that is too full for that commit cannot keep the Pod from its mount.
	failedRewind stored.Failure

	// saveTime is that of the last periodic save that has succeeded. Only the saver uses it.
	saveTime time.Duration

	// The workspace's turn guards the fields below, once its saver runs.

	// mayNeedPrune is true from a restart, or a commit after which a prune is due, until a prune has ended by itself.
	mayNeedPrune bool
	// isQuickToWalk is true if the last comparison took less than quickWalk. The first one reads all inodes from the disk.
	isQuickToWalk bool
	// lastFull is the zero value unless the last commit has failed because the store was full.
	lastFull fullStore

	// The copy's lock guards the fields below.

	// imageVersion is the digest of the final save, or the version that a failed open leaves, until
	// the image has been offered to the node's cache.
	imageVersion string
	// content is the checkpoint that the copy equals while Rewinding, or the zero value if that is not known.
	content grant.Checkpoint
	// verifiedRewind is the request with which Rewinding has begun, or 0 if an earlier agent has begun it.
	verifiedRewind int64
	// target and opened are set only while rewindIfDue runs, whose turn keeps prunes away from their chunks.
	target stored.Target
	opened *stored.Content
}

func (m *Manager) newWorkspace(c Copy, rec overlay.Record) *workspace {
	return &workspace{
		manager: m, copy: c, id: rec.ID, name: rec.Name(), pod: rec.Pod, wake: make(chan struct{}, 1),
		key: rec.Key, interval: rec.SaveInterval, interruptFinalSave: func() {}, interruptPrune: func() {}, mayNeedPrune: true,
	}
}

func (w *workspace) currentState() State {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.state
}

// writer identifies the copy to the store. The copy must have its record.
func (w *workspace) writer() stored.Writer { return w.writerOf(w.copy.Record()) }

func (w *workspace) writerOf(rec overlay.Record) stored.Writer {
	return stored.Writer{
		ID: rec.ID, Node: w.manager.host.Node, Pod: rec.Pod, Workspace: rec.Workspace(), Base: rec.Base, Owner: rec.Owner, Size: rec.Size,
		Session: &w.session,
	}
}

// retain applies what the agent knows of the Pod. A revocation lasts until the next Mount.
func (w *workspace) retain(r overlay.Retention) {
	key := w.currentKey()
	revoked := r.PodEnded || r.Revokes(key)
	if revoked {
		_ = w.copy.ClearGranted() // or the next agent needs the API server to learn of it
	}
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	if revoked {
		w.granted = false
	}
	w.inUse = slices.Contains(r.InUse, key.Workspace)
	if r.Desired != nil {
		if interval, isMounted := r.Desired.SaveInterval(key.Workspace); isMounted {
			w.interval = interval
		}
	}
	w.followPodLocked()
}

func (w *workspace) observe(ctx context.Context) {
	w.manager.observe(ctx, w.pod, w.currentKey().Workspace)
}

func (w *workspace) currentKey() plan.CopyKey {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.key
}

// workspaceName returns the name of the Workspace, for messages.
func (w *workspace) workspaceName() string {
	ref, _ := grant.ParseObjectRef(w.currentKey().Workspace) // the plan has validated it
	return ref.Name
}

// followPodLocked starts or stops the final save, if the state allows that. A revoked copy is not finalized while a
// process can still write to it. It requires Manager.mu.
func (w *workspace) followPodLocked() {
	if w.granted || w.inUse {
		w.tryLocked(takenBack)
	} else {
		w.tryLocked(letGo)
	}
}

// waitForOtherSaves admits one save of the workspace at a time.
func (w *workspace) waitForOtherSaves(ctx context.Context) (endTurn func(), err error) {
	return w.manager.turns.Wait(ctx, "copy/"+w.id)
}

// waitForPod admits one save or restore of the Pod's workspaces at a time, which limits their memory. There is no
// queue for the node, so that no Pod can delay the final save of another.
func (w *workspace) waitForPod(ctx context.Context) (endTurn func(), err error) {
	return w.manager.turns.Wait(ctx, "pod/"+w.pod.UID)
}

func (w *workspace) audit(action audit.Action, digest string, code grant.Code) {
	host := w.manager.host
	audit.Log(host.AuditLog, audit.Record{
		Action: action, Node: host.Node, Namespace: w.pod.Namespace, Pod: w.pod.Name, PodUID: w.pod.UID,
		Mount: w.currentKey().Grant(), Copy: w.id, Digest: digest, Code: code,
	})
}
