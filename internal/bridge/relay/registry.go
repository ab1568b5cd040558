package relay

import (
	"cmp"
	"crypto/rand"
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

// store holds the bridges and users that have not been revoked, and persists them so that they
// survive a restart.
type store struct {
	path string // the state file; "" keeps the state in memory only

	// updateMu serializes updates, and guards the state file and saveFailed. It is acquired before mu.
	updateMu   sync.Mutex
	saveFailed bool // the last save

	// mu guards the state, and is not held during a save. It may be acquired while Relay.mu is held.
	mu sync.Mutex
	state
}

// state is the content of the state file.
type state struct {
	Bridges map[string]admin.Bridge `json:"bridges"` // by UID
	Users   map[string]user         `json:"users"`   // by name
}

// user is the record without which a user's tokens are refused. A list of revoked users instead
// would make their tokens valid again when the state is lost.
type user struct {
	// ID is random, and is in each token. A user who is added again gets another one, so revoked
	// tokens stay invalid.
	ID      string    `json:"id"`
	Expires time.Time `json:"expires"` // of the token that expires last
}

func openStore(path string) (*store, error) {
	s := &store{path: path, state: state{map[string]admin.Bridge{}, map[string]user{}}}
	if path == "" {
		return s, nil
	}
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &s.state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the state file: %w", err)
	}
	return s, s.save(s.state) // fail at startup if the file is not writable
}

// get returns a bridge, and whether it exists and has not expired.
func (s *store) get(uid string) (admin.Bridge, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	found, ok := s.Bridges[uid]
	return found, ok && time.Now().Before(found.Expires)
}

// list returns the bridges that have not expired.
func (s *store) list() (bridges []admin.Bridge) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, bridge := range s.Bridges {
		if time.Now().Before(bridge.Expires) {
			bridges = append(bridges, bridge)
		}
	}
	return bridges
}

// count returns the number of bridges that have not expired.
func (s *store) count() int { return len(s.list()) }

// add adds a bridge. It returns a *conn.RefusedError if that would exceed a limit, and
// errTokenRevoked if the creator's token was revoked during the request.
func (s *store) add(bridge admin.Bridge, creator caller, l Limits) error {
	return s.update(func(s state) error {
		if !s.accepts(creator) {
			return errTokenRevoked
		}
		if refused := l.checkBridge(s.Bridges, bridge.Owner); refused != nil {
			return refused
		}
		s.Bridges[bridge.UID] = bridge
		return nil
	})
}

func (s *store) remove(uid string) error {
	return s.update(func(s state) error { delete(s.Bridges, uid); return nil })
}

// accepts reports whether the caller's token has not been revoked.
func (s *store) accepts(c caller) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.accepts(c)
}

func (s state) accepts(c caller) bool {
	u, ok := s.Users[c.User]
	return c.admin || ok && u.ID == c.ID
}

// addUser records that a user has a token until expires, and returns the ID for that token.
func (s *store) addUser(name string, expires time.Time) (id string, err error) {
	err = s.update(func(s state) error {
		u := s.Users[name]
		id = cmp.Or(u.ID, rand.Text())
		if expires.After(u.Expires) {
			s.Users[name] = user{ID: id, Expires: expires}
		}
		return nil
	})
	return id, err
}

// removeUser removes a user and their bridges, and returns the UIDs of those. It returns errNoUser
// if there is nothing to remove.
func (s *store) removeUser(name string) (bridges []string, err error) {
	err = s.update(func(s state) error {
		for uid, bridge := range s.Bridges {
			if bridge.Owner == name {
				bridges = append(bridges, uid)
				delete(s.Bridges, uid)
			}
		}
		if _, ok := s.Users[name]; !ok && len(bridges) == 0 {
			return errNoUser
		}
		delete(s.Users, name)
		return nil
	})
	return bridges, err
}

// update applies a change to a copy of the state without what has expired. The copy takes effect once
// it is saved.
func (s *store) update(change func(state) error) error {
	s.updateMu.Lock()
	defer s.updateMu.Unlock()
	next, now := state{maps.Clone(s.Bridges), maps.Clone(s.Users)}, time.Now()
	maps.DeleteFunc(next.Bridges, func(_ string, bridge admin.Bridge) bool { return now.After(bridge.Expires) })
	maps.DeleteFunc(next.Users, func(_ string, u user) bool { return now.After(u.Expires) })
	if err := change(next); err != nil {
		return err
	}
	err := s.save(next)
	s.saveFailed = err != nil
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = next
	return nil
}

// checkWritable retries the last save if it failed, and returns the error.
func (s *store) checkWritable() (err error) {
	s.updateMu.Lock()
	defer s.updateMu.Unlock()
	if s.saveFailed {
		err = s.save(s.state)
		s.saveFailed = err != nil
	}
	return err
}

func (s *store) save(content state) error {
	if s.path == "" {
		return nil
	}
	text, err := json.Marshal(content)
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
