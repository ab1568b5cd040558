package workspace

import (
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
)

// progressInterval is the minimum time before and between the reports of a restore or a save.
const progressInterval = 2 * time.Second

// Status is what only the node knows about a workspace. The agent reports it on the Pod. It does not change while the
// workspace is idle.
type Status struct {
	// Record is the number of the last record that the copy has committed or read, or 0 if that is not known yet. Those
	// of a superseded copy have their own numbers.
	Record int64
	// Checkpoint is the number of the newest checkpoint in the record that the copy was last compared with or saved to.
	Checkpoint int64
	// UnsavedSince is when the node found the changes that are not stored yet, or zero if there are none. After a
	// restart, the agent assumes that there are some until it has looked.
	UnsavedSince time.Time
	Progress     grant.Progress
	// Err is why the last save or release failed, or else that the copy is superseded, or why its base is not stored.
	Err error
	// AwaitsUnmount is true if the agent must unmount the copy and mount it again, or call Manager.RefuseRewind.
	AwaitsUnmount bool
	// EndedRewind and Rewound are those of the last Requests that had any.
	EndedRewind int64
	Rewound     statusfile.Rewind
}

// Status returns the status of the workspace whose copy has this ID, or the zero value if there is none.
func (m *Manager) Status(podUID, copyID string) Status {
	w := m.find(podUID, copyID)
	if w == nil {
		return Status{}
	}
	status := w.currentStatus()
	status.AwaitsUnmount = w.awaitsUnmount()
	if status.Err == nil {
		status.Err = w.checkTakeover()
	}
	if status.Err == nil {
		status.Err = w.currentBase().err
	}
	return status
}

// awaitsUnmount is false during a save, because the Pod would be without its mount until that has ended.
func (w *workspace) awaitsUnmount() bool {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.state == Unmounting && !w.isSaving
}

// noteSaving records that a save of the writable copy runs, until the returned function is called.
func (w *workspace) noteSaving() (done func()) {
	m := w.manager
	m.mu.Lock()
	defer m.mu.Unlock()
	w.isSaving = true
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		w.isSaving = false
		if w.state == Unmounting {
			w.notifyLocked()
		}
	}
}

// Check returns a *grant.Refusal if the copy with this ID is a workspace that has been taken over.
func (m *Manager) Check(podUID, copyID string) error {
	if w := m.find(podUID, copyID); w != nil {
		return w.checkTakeover()
	}
	return nil
}

// checkTakeover returns a refusal if a takeover has been noticed. It does not read the store.
func (w *workspace) checkTakeover() error {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	switch {
	case !w.wasTakenOver:
		return nil
	case w.hasFailed:
		return errFailed
	}
	return errSuperseded
}

func (w *workspace) currentStatus() Status {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.status
}

// changeStatus calls change with Manager.mu held, and notifies the agent if that has had an effect.
func (w *workspace) changeStatus(change func(*Status)) {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	old := w.status
	change(&w.status)
	if !w.status.equal(old) {
		w.notifyLocked()
	}
}

// equal treats any two failures as different. Their retries are at least a second apart.
func (s Status) equal(other Status) bool {
	if s.Err != nil || other.Err != nil {
		return false
	}
	sameRewind := s.EndedRewind == other.EndedRewind && s.Rewound == other.Rewound
	sameSave := s.Record == other.Record && s.Checkpoint == other.Checkpoint && s.UnsavedSince.Equal(other.UnsavedSince)
	return sameSave && sameRewind && s.Progress == other.Progress
}

func (w *workspace) notifyLocked() { w.manager.host.Enqueue(w.pod.UID) }

// reportUnsaved records that the copy has changes which are not stored.
func (w *workspace) reportUnsaved() {
	now := w.manager.host.Clock.Now().UTC()
	w.changeStatus(func(s *Status) {
		if s.UnsavedSince.IsZero() {
			s.UnsavedSince = now
		}
	})
}

func (w *workspace) markSaved() {
	w.changeStatus(func(s *Status) { s.UnsavedSince = time.Time{} })
}

// noteRecord remembers a record that the copy has committed or read, and the checkpoint that it need not store again.
func (w *workspace) noteRecord(head *stored.Head, parent string) {
	w.changeStatus(func(s *Status) {
		s.Record = head.Number()
		s.Checkpoint = head.Checkpoint().Number
		w.parent = parent
	})
}

func (w *workspace) currentParent() string {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.parent
}

// reportProgress returns a function that puts the progress of a long restore or save into the status. kind has the
// fields that stay the same.
func (w *workspace) reportProgress(kind grant.Progress) func(done, total int64) {
	clock := w.manager.host.Clock
	reportedAt := clock.Now()
	return func(done, total int64) {
		now := clock.Now()
		if now.Sub(reportedAt) < progressInterval {
			return
		}
		reportedAt = now
		progress := kind
		progress.Written, progress.Total = done, total
		w.changeStatus(func(s *Status) { s.Progress = progress })
	}
}
