package workspace

import "context"

// This file makes a save due at once, because the node may soon be gone. Such an urgent save is a periodic one that comes
// early: the saver retries it, and it needs no store if the copy has not changed.

// SaveSoon starts an urgent save of each of the Pod's workspaces, and does not wait for them.
func (m *Manager) SaveSoon(podUID string) {
	m.requestUrgentSaves(func(w *workspace) bool { return w.pod.UID == podUID && w.state.servesPod() })
}

// SaveAll returns when all changes from before the call are stored, and no final save or release is left. If ctx is
// canceled first, it logs the workspaces that are not saved. Their savers continue.
func (m *Manager) SaveAll(ctx context.Context) {
	isFinishing := func(w *workspace) bool { return w.state.needsFinalSave() || w.state == Releasing }
	saves := m.requestUrgentSaves(func(w *workspace) bool { return w.state.servesPod() || isFinishing(w) })
	for len(saves) > 0 {
		for w, done := range saves {
			if !awaitClose(ctx, done) {
				m.cfg.Log.Warn("stopping before a workspace is saved: the next agent on this node continues", "pod", w.pod, "workspace", w.currentKey().Workspace)
			}
		}
		if ctx.Err() != nil {
			return
		}
		saves = m.requestUrgentSaves(isFinishing) // more Pods may have ended meanwhile
	}
}

// awaitClose waits for done or ctx, and reports whether done is closed.
func awaitClose(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
	case <-ctx.Done():
	}
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// requestUrgentSaves returns a channel for each selected workspace, which is closed when a save that starts after the
// call has succeeded, or the workspace is released. It calls isSelected with Manager.mu held.
func (m *Manager) requestUrgentSaves(isSelected func(*workspace) bool) map[*workspace]<-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	saves := map[*workspace]<-chan struct{}{}
	for _, w := range m.byName {
		if !isSelected(w) {
			continue
		}
		done := make(chan struct{})
		saves[w] = done
		w.urgentSaves = append(w.urgentSaves, done)
		w.interruptPrune()
		w.wakeSaver()
	}
	return saves
}

// takeUrgentSaves hands the new requests to the saver.
func (w *workspace) takeUrgentSaves() []chan struct{} {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	taken := w.urgentSaves
	w.urgentSaves = nil
	return taken
}

func closeAll(channels []chan struct{}) {
	for _, c := range channels {
		close(c)
	}
}
