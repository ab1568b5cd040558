package workspace

import "context"

// waitAheadOfPrunes takes the workspace's turn for a requested save or a rewind. It interrupts a running prune, and
// lets no other start meanwhile.
func (w *workspace) waitAheadOfPrunes(ctx context.Context) (endTurn func(), err error) {
	m := w.manager
	m.mu.Lock()
	w.requests++
	w.interruptPrune()
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		w.requests--
	}()
	return w.waitForOtherSaves(ctx)
}

// admitPrune reports whether no save waits for the workspace's turn. If so, the next one that does calls interrupt.
func (w *workspace) admitPrune(interrupt context.CancelFunc) bool {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	w.interruptPrune = interrupt
	return w.state.servesPod() && w.requests == 0 && len(w.urgentSaves) == 0
}

// pruneIfIdle prunes the store after an open or a commit. Any save but a periodic one interrupts it. A failure is only
// logged, and is not retried before the next commit: nothing is lost by it, and it may have filled the volume. It
// requires the workspace's turn.
func (w *workspace) pruneIfIdle(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !w.mayNeedPrune || !w.admitPrune(cancel) {
		return
	}
	err := w.prune(ctx)
	if interrupted := ctx.Err() != nil; interrupted {
		return
	}
	w.mayNeedPrune = false
	if err != nil {
		w.manager.cfg.Log.Warn("pruning a workspace", "pod", w.pod, "workspace", w.currentKey().Workspace, "error", err)
	}
}

// waitForOtherPrunes admits one prune of the Pod at a time, which limits their memory. They have their own queue, so that
// they delay no save.
func (w *workspace) waitForOtherPrunes(ctx context.Context) (endTurn func(), err error) {
	return w.manager.turns.Wait(ctx, "prune/"+w.pod.UID)
}

func (w *workspace) prune(ctx context.Context) error {
	endTurn, err := w.waitForOtherPrunes(ctx)
	if err != nil {
		return err
	}
	defer endTurn()
	head, err := w.manager.cfg.Store.Head(ctx, w.writer())
	if err == nil && head.IsSuperseded() {
		head, err = head.Recovered(ctx)
	}
	if err != nil {
		return err
	}
	head, err = head.Prune(ctx)
	if err != nil {
		return err
	}
	w.changeStatus(func(s *Status) { s.Record = head.Number() })
	return nil
}
