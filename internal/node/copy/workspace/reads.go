package workspace

import "time"

// This file decides when a workspace without changes reads its newest record (docs/design/store.md#timers). Safety does
// not depend on these reads, because the commit of a save fences a writer that has missed a takeover.

// readInterval is the time between two reads. It limits how long an idle writer overlooks a takeover, a lost pack or a
// restored backup.
const readInterval = time.Minute

// NoticeRecord makes the copy with this ID read the store at once, if record differs from that of the last call. record
// is grant.SaveRequest.Record. The copy acts only on what it reads, so an outdated number is harmless.
func (m *Manager) NoticeRecord(podUID, copyID string, record int64) {
	w := m.find(podUID, copyID)
	if w == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if record == w.noticedRecord {
		return
	}
	w.noticedRecord = record
	w.nextRead = time.Time{}
	w.interruptPrune()
	w.wakeSaver()
}

func (w *workspace) lastNoticedRecord() int64 {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.noticedRecord
}

// scheduleRead makes the next read due after a delay. With the delay 0, the saver's next step reads.
func (w *workspace) scheduleRead(delay time.Duration) {
	now := w.manager.host.Clock.Now()
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	w.nextRead = now.Add(delay)
}

func (w *workspace) untilRead() time.Duration {
	now := w.manager.host.Clock.Now()
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return w.nextRead.Sub(now)
}

func (w *workspace) isReadDue() bool { return w.untilRead() <= 0 }

// untilCheck returns how long the saver may sleep if no save is due. An overdue read does not shorten that, or a read
// that fails would be repeated without a pause.
func (w *workspace) untilCheck() time.Duration {
	if untilRead := w.untilRead(); untilRead > 0 {
		return min(untilRead, checkInterval)
	}
	return checkInterval
}
