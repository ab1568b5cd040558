package relay

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
)

// store holds the bridges that have not been revoked, and persists them so that they survive a
// restart.
type store struct {
	path string // the state file; "" keeps the bridges in memory only

	// mu guards byUID and the state file. It may be acquired while Relay.mu is held.
	mu    sync.Mutex
	byUID map[string]admin.Bridge
}

func openStore(path string) (*store, error) {
	b := &store{path: path, byUID: map[string]admin.Bridge{}}
	if path == "" {
		return b, nil
	}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return b, b.update(func() error { return nil }) // fail at startup if the file is not writable
	}
	if err == nil {
		err = json.Unmarshal(text, &b.byUID)
	}
	if err != nil {
		return nil, fmt.Errorf("read the state file: %w", err)
	}
	return b, nil
}

// get returns a bridge, and whether it exists and has not expired.
func (b *store) get(uid string) (admin.Bridge, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	found, ok := b.byUID[uid]
	return found, ok && time.Now().Before(found.Expires)
}

// count returns the number of bridges that have not expired.
func (b *store) count() (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, bridge := range b.byUID {
		if time.Now().Before(bridge.Expires) {
			n++
		}
	}
	return n
}

// add adds a bridge. It returns a *conn.RefusedError if that would exceed a limit.
func (b *store) add(bridge admin.Bridge, l Limits) error {
	return b.update(func() error {
		if refused := l.checkBridge(b.byUID, bridge.Owner); refused != nil {
			return refused
		}
		b.byUID[bridge.UID] = bridge
		return nil
	})
}

func (b *store) remove(uid string) error {
	return b.update(func() error { delete(b.byUID, uid); return nil })
}

// update removes expired bridges, applies a change and saves the result. On error it rolls back.
func (b *store) update(what func() error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	before := maps.Clone(b.byUID)
	now := time.Now()
	maps.DeleteFunc(b.byUID, func(_ string, bridge admin.Bridge) bool { return now.After(bridge.Expires) })
	err := what()
	if err == nil {
		err = b.save()
	}
	if err != nil {
		b.byUID = before
	}
	return err
}

func (b *store) save() error {
	if b.path == "" {
		return nil
	}
	text, err := json.Marshal(b.byUID)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(b.path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("write the state file: %w", err)
	}
	_, err = file.Write(text)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil { // sync first, so that a power failure leaves the old file or the new one
		return fmt.Errorf("write the state file: %w", err)
	}
	return os.Rename(b.path+".new", b.path)
}
