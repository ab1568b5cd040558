package workspace

import "fmt"

// State is the state of one copy of a workspace, on its node.
type State string

const (
	// absent is the state before the first transition.
	absent State = ""
	// Opening means that the copy is being created. It holds the lock only if the result of that commit is unknown.
	Opening State = "Opening"
	// Restoring means that the copy holds the lock, and is getting its content. No Pod can see it yet.
	Restoring State = "Restoring"
	// Open means that a Pod can write to the copy: it is granted, or a process still holds its revoked mount.
	Open State = "Open"
	// Unmounting means that a rewind is pending. The Pod can write until the agent unmounts the copy, whose present
	// state is then saved.
	Unmounting State = "Unmounting"
	// Rewinding means that the store contains the present state, and that the copy is getting other content. No Pod can see it,
	// and it is never saved.
	Rewinding State = "Rewinding"
	// Finalizing means that the Pod no longer uses the copy, whose last changes are being saved.
	Finalizing State = "Finalizing"
	// Superseded means that another writer has taken the lock while a Pod uses the copy. The copy is made read-only and
	// is never mounted again, and its changes are saved as recovered ones.
	Superseded State = "Superseded"
	// Recovering means that no Pod uses a superseded copy any more, and that its last changes are being saved.
	Recovering State = "Recovering"
	// Releasing means that the copy has nothing to save, and may still hold the lock.
	Releasing State = "Releasing"
	// Released means that neither the lock nor the copy is left. The next mount starts again, with a new writer ID.
	Released State = "Released"
)

// event is what causes a transition. Its value is the label in the state diagram.
type event string

const (
	// The agent asks for a workspace that has no copy here.
	requested event = "mount"
	// A new agent finds a copy; see facts.
	foundGranted   event = "restart, unsaved and granted"
	foundRevoked   event = "restart, unsaved and revoked"
	foundSaved     event = "restart, nothing unsaved"
	foundRewinding event = "restart, rewinding and granted"

	locked   event = "lock committed"
	restored event = "content restored"
	// refused is a failure before the copy has a record, and failed is a later one.
	refused event = "refused"
	failed  event = "failed"

	// letGo means that the mount is revoked or its Pod has ended, and that no process holds it. takenBack reverts that:
	// the Pod uses the copy again. For a superseded copy, that can only be a process that still holds the old mount.
	letGo     event = "Pod lets go"
	takenBack event = "Pod takes it back"
	// takenOver means that the store's newest record names another writer.
	takenOver event = "taken over"

	// rewindPending means that the store's newest record has a pending rewind. rewindEnded means that the agent has
	// refused it, that it has failed, or that the workspace controller has ended it.
	rewindPending event = "rewind pending"
	rewindEnded   event = "rewind refused or canceled"
	// presentSaved means that all changes are stored, and that the rewind's target is intact.
	presentSaved event = "present state saved"

	// saved means that the copy is read-only, and that the store contains all of its changes.
	saved event = "final save committed"
	// purged means that the store's newest record is a tombstone, or discards a failed copy.
	purged  event = "workspace purged"
	removed event = "release committed, copy deleted"
)

type transition struct {
	from State
	on   event
	to   State
}

// transitions returns all that a workspace can do. A failed save or release is none of them: it is retried in the same
// state, for ever, and Status.Err says why.
func transitions() []transition {
	return []transition{
		{absent, requested, Opening},
		{absent, foundGranted, Open},
		{absent, foundRevoked, Finalizing},
		{absent, foundRewinding, Rewinding},
		{absent, foundSaved, Releasing},

		{Opening, locked, Restoring},
		{Opening, refused, Released},
		{Opening, failed, Releasing},

		{Restoring, restored, Open},
		{Restoring, failed, Releasing},

		{Open, letGo, Finalizing},
		{Open, takenOver, Superseded},
		{Open, rewindPending, Unmounting},

		{Unmounting, presentSaved, Rewinding},
		{Unmounting, rewindEnded, Open},
		{Unmounting, letGo, Finalizing},
		{Unmounting, takenOver, Superseded},

		{Rewinding, restored, Open},
		{Rewinding, letGo, Releasing},
		{Rewinding, takenOver, Releasing},
		{Rewinding, purged, Releasing},
		{Rewinding, failed, Releasing},

		{Finalizing, takenBack, Open},
		{Finalizing, takenOver, Recovering},
		{Finalizing, saved, Releasing},
		{Finalizing, purged, Releasing},

		{Superseded, letGo, Recovering},

		{Recovering, takenBack, Superseded},
		{Recovering, saved, Releasing},
		{Recovering, purged, Releasing},

		{Releasing, removed, Released},
	}
}

// next returns the state that follows an event, or false if the event has no effect in s.
func (s State) next(e event) (State, bool) {
	for _, t := range transitions() {
		if t.from == s && t.on == e {
			return t.to, true
		}
	}
	return s, false
}

// servesPod reports whether a Pod may be using the copy, so that it is saved periodically.
func (s State) servesPod() bool { return s == Open || s == Unmounting || s == Superseded }

// needsFinalSave reports whether the Pod no longer uses a copy that may have unsaved changes.
func (s State) needsFinalSave() bool { return s == Finalizing || s == Recovering }

// hasContent reports whether the copy can be saved.
func (s State) hasContent() bool { return s.servesPod() || s.needsFinalSave() }

// facts are all that survives the agent, besides the copy's record and what the store has.
//
// The record is synced before the lock is committed, and removed after the release is. So the node knows of every lock
// that it may have, and a copy without a record has no state.
type facts struct {
	// unsaved is synced before the Pod's first mount. Its removal follows the commit of the final save, and is synced
	// before the release. So it exists whenever the copy can have a change that the store lacks.
	unsaved bool
	// rewinding replaces unsaved after the commit of a rewind's save, and before the copy's content changes. unsaved
	// replaces it again once the new content is synced. So a copy with incomplete content is never saved.
	rewinding bool
	// granted is written at each mount, and removed when the Pod no longer wants the copy. It lets the next agent make the
	// final save without an API server. It is not synced, because neither error loses data: if it has wrongly survived,
	// the release waits for the next reconcile, and if it is wrongly missing, the Pod takes the copy back or opens a new one.
	granted bool
}

func readFacts(c Copy) facts {
	return facts{unsaved: c.IsUnsaved(), rewinding: c.IsRewinding(), granted: c.IsGranted()}
}

// event returns the event with which a new agent adopts the copy. A takeover leaves no trace on the node: the copy's
// first save, which starts at once, finds it in the store.
func (f facts) event() event {
	switch {
	case f.unsaved && f.granted:
		return foundGranted
	case f.unsaved:
		return foundRevoked
	case f.rewinding && f.granted:
		return foundRewinding
	}
	return foundSaved
}

// tryLocked makes the transition for an event, and reports whether the table has one. It is for events that can
// arrive in any state. No other code assigns the state. It requires Manager.mu.
func (w *workspace) tryLocked(e event) bool {
	from := w.state
	to, ok := from.next(e)
	if !ok {
		return false
	}
	w.state = to
	w.manager.cfg.Log.Debug("a workspace changed its state", "workspace", w.key.Workspace, "copy", w.id, "from", string(from), "event", string(e), "to", string(to))
	switch e {
	case letGo:
		w.interruptPrune()
		w.wakeSaver()
	case takenBack:
		w.interruptFinalSave()
	case rewindPending:
		w.notifyLocked()
	case takenOver:
		w.wasTakenOver = true
		w.notifyLocked()
	case refused, removed:
		delete(w.manager.byName, w.name)
		w.wakeSaver()
		w.notifyLocked()
	}
	return true
}

// try takes Manager.mu, makes the transition for an event, and reports whether the table contains one.
func (w *workspace) try(e event) bool {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.tryLocked(e)
}

// move makes the transition for the event that ends a step. A missing transition is a bug: move then panics, which
// fails only the present mount or save.
func (w *workspace) move(e event) {
	if !w.try(e) {
		panic(fmt.Sprintf("workspace copy %s: %q is not allowed in the state %q", w.id, e, w.currentState()))
	}
}
