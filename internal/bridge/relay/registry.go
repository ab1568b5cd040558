package relay

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
)

// registry holds the bridges and users that have not been revoked, and persists them so that they
// survive a restart.
type registry struct {
	path string // the state file; "" keeps the state in memory only

	// updateMu serializes updates, and guards the state file and writeFailed. It is acquired before mu.
	updateMu    sync.Mutex
	writeFailed bool // the last write of the state file has failed

	// mu guards the state, and is not held while the file is written. It may be acquired while Relay.mu is held.
	mu sync.Mutex
	state
}

// stateVersion is the format of the state file. Raise it with any change that older relays must not ignore: they write
// the file again without the fields that they do not know. A file without a version has the format 1.
const stateVersion = 1

// state is the content of the state file.
type state struct {
	Version int                     `json:"version"`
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

func openRegistry(path string) (*registry, error) {
	s := &registry{path: path, state: state{Bridges: map[string]admin.Bridge{}, Users: map[string]user{}}}
	if path == "" {
		return s, nil
	}
	if err := s.load(); err != nil {
		return nil, fmt.Errorf("read the state file: %w", err)
	}
	if err := s.persist(s.state); err != nil { // fail at startup if the file is not writable
		return nil, err
	}
	return s, nil
}

// load reads the state file, if it exists.
func (s *registry) load() error {
	text, err := os.ReadFile(s.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	err = json.Unmarshal(text, &s.state)
	if s.Version > stateVersion { // Unmarshal sets it even if another field has a new type
		return fmt.Errorf("a newer release of Node Mounts has written %s in the format %d, and it is intact: upgrade to that release", s.path, s.Version)
	}
	return err
}

// get returns a bridge, and whether it exists and has not expired.
func (s *registry) get(uid string) (admin.Bridge, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	found, ok := s.Bridges[uid]
	return found, ok && time.Now().Before(found.Expires)
}

// list returns the bridges that have not expired.
func (s *registry) list() (bridges []admin.Bridge) {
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
func (s *registry) count() int { return len(s.list()) }

// add adds a bridge. It returns a *conn.RefusedError if that would exceed a limit, and
// errTokenRevoked if the creator's token was revoked during the request.
func (s *registry) add(bridge admin.Bridge, creator caller, l Limits) error {
	return s.update(func(next state) error {
		if !next.accepts(creator) {
			return errTokenRevoked
		}
		if refused := l.checkBridge(next.Bridges, bridge.Owner); refused != nil {
			return refused
		}
		next.Bridges[bridge.UID] = bridge
		return nil
	})
}

func (s *registry) remove(uid string) error {
	return s.update(func(next state) error {
		delete(next.Bridges, uid)
		return nil
	})
}

// accepts reports whether the caller's token has not been revoked.
func (s *registry) accepts(c caller) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.accepts(c)
}

func (s state) accepts(c caller) bool {
	if c.admin {
		return true
	}
	u, ok := s.Users[c.User]
	return ok && u.ID == c.ID
}

// addUser records that a user has a token until expires, and returns the ID for that token.
func (s *registry) addUser(name string, expires time.Time) (id string, err error) {
	err = s.update(func(next state) error {
		u := next.Users[name]
		id = u.ID
		if id == "" {
			id = rand.Text()
		}
		if expires.After(u.Expires) {
			next.Users[name] = user{ID: id, Expires: expires}
		}
		return nil
	})
	return id, err
}

// removeUser removes a user and their bridges, and returns the UIDs of those. It returns errNoUser
// if there is nothing to remove.
func (s *registry) removeUser(name string) (bridges []string, err error) {
	err = s.update(func(next state) error {
		for uid, bridge := range next.Bridges {
			if bridge.Owner == name {
				bridges = append(bridges, uid)
				delete(next.Bridges, uid)
			}
		}
		if _, ok := next.Users[name]; !ok && len(bridges) == 0 {
			return errNoUser
		}
		delete(next.Users, name)
		return nil
	})
	return bridges, err
}

// update clones the state, drops what has expired, and applies a change. The result takes effect once it is in
// the state file.
func (s *registry) update(change func(state) error) error {
	s.updateMu.Lock()
	defer s.updateMu.Unlock()
	next := state{Bridges: maps.Clone(s.Bridges), Users: maps.Clone(s.Users)}
	now := time.Now()
	maps.DeleteFunc(next.Bridges, func(_ string, bridge admin.Bridge) bool { return now.After(bridge.Expires) })
	maps.DeleteFunc(next.Users, func(_ string, u user) bool { return now.After(u.Expires) })
	if err := change(next); err != nil {
		return err
	}
	err := s.persist(next)
	s.writeFailed = err != nil
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = next
	return nil
}

// checkWritable retries the last write of the state file if it failed, and returns the error.
func (s *registry) checkWritable() error {
	s.updateMu.Lock()
	defer s.updateMu.Unlock()
	if !s.writeFailed {
		return nil
	}
	err := s.persist(s.state)
	s.writeFailed = err != nil
	return err
}

// persist replaces the state file. A power failure leaves the old file or the new one, and the new one once
// persist has succeeded: a revocation that was acknowledged must not be undone.
func (s *registry) persist(content state) error {
	if s.path == "" {
		return nil
	}
	content.Version = stateVersion
	text, err := json.Marshal(content)
	if err != nil {
		return fmt.Errorf("encode the state: %w", err)
	}
	temp := s.path + ".new"
	if err := writeSynced(temp, text); err != nil {
		return fmt.Errorf("write the state file: %w", err)
	}
	if err := os.Rename(temp, s.path); err != nil {
		return fmt.Errorf("replace the state file: %w", err)
	}
	if err := syncDir(filepath.Dir(s.path)); err != nil {
		return fmt.Errorf("sync the directory of the state file: %w", err)
	}
	return nil
}

// syncDir makes a rename in the directory durable (fsync(2)).
func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

func writeSynced(path string, text []byte) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if _, err := file.Write(text); err != nil {
		return errors.Join(err, file.Close())
	}
	err = file.Sync()
	return errors.Join(err, file.Close())
}
