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

	// mu guards the fields below and the state file. It may be acquired while Relay.mu is held.
	mu         sync.Mutex
	byUID      map[string]admin.Bridge
	saveFailed bool // the last save
}

func openStore(path string) (*store, error) {
	s := &store{path: path, byUID: map[string]admin.Bridge{}}
	if path == "" {
		return s, nil
	}
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &s.byUID)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the state file: %w", err)
	}
	return s, s.save() // fail at startup if the file is not writable
}

// get returns a bridge, and whether it exists and has not expired.
func (s *store) get(uid string) (admin.Bridge, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	found, ok := s.byUID[uid]
	return found, ok && time.Now().Before(found.Expires)
}

// count returns the number of bridges that have not expired.
func (s *store) count() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, bridge := range s.byUID {
		if time.Now().Before(bridge.Expires) {
			n++
		}
	}
	return n
}

// add adds a bridge. It returns a *conn.RefusedError if that would exceed a limit.
func (s *store) add(bridge admin.Bridge, l Limits) error {
	return s.update(func() error {
		if refused := l.checkBridge(s.byUID, bridge.Owner); refused != nil {
			return refused
		}
		s.byUID[bridge.UID] = bridge
		return nil
	})
}

func (s *store) remove(uid string) error {
	return s.update(func() error { delete(s.byUID, uid); return nil })
}

// update removes expired bridges, applies a change and saves the result. On error it rolls back.
func (s *store) update(change func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := maps.Clone(s.byUID)
	now := time.Now()
	maps.DeleteFunc(s.byUID, func(_ string, bridge admin.Bridge) bool { return now.After(bridge.Expires) })
	err := change()
	if err == nil {
		err = s.save()
		s.saveFailed = err != nil
	}
	if err != nil {
		s.byUID = before
	}
	return err
}

// checkWritable retries the last save if it failed, and returns the error.
func (s *store) checkWritable() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.saveFailed {
		err = s.save()
		s.saveFailed = err != nil
	}
	return err
}

func (s *store) save() error {
	if s.path == "" {
		return nil
	}
	text, err := json.Marshal(s.byUID)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(s.path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("write the state file: %w", err)
	}
	_, err = file.Write(text)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil { // sync first, so that a power failure leaves the old file or the new one
		return fmt.Errorf("write the state file: %w", err)
	}
	return os.Rename(s.path+".new", s.path)
}
