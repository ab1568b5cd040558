package journal

import (
	"fmt"
	"io"
	"os"

	"github.com/datalayer/node-mounts/internal/linux/lockfile"
)

// ErrLocked is returned by Open if another process has the journal open: a running agent, or
// `node-mounts-agent recover`.
var ErrLocked = lockfile.ErrLocked

// lockName cannot collide with a record, whose name ends in suffix.
const lockName = "lock"

// SetPIDNamespace stores the name of the agent's PID namespace in the lock file, for later users of
// the journal. To work on a full disk, it skips the write if the value is unchanged, and truncates
// only after writing.
func (s *Store) SetPIDNamespace(namespace string) error {
	if last, err := s.PIDNamespace(); err == nil && last == namespace {
		return nil
	}
	// Reopen by name: the lock's file descriptor may be read-only.
	f, err := os.OpenFile(s.lockFile.Name(), os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("opening the journal's lock file: %w", err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte(namespace), 0); err != nil {
		return fmt.Errorf("writing the agent's PID namespace: %w", err)
	}
	if err := f.Truncate(int64(len(namespace))); err != nil {
		return fmt.Errorf("truncating the journal's lock file: %w", err)
	}
	return nil
}

// maxNamespaceLen limits how much of the lock file is read.
const maxNamespaceLen = 256

// PIDNamespace returns the value last stored by SetPIDNamespace, or "" if there is none.
func (s *Store) PIDNamespace() (string, error) {
	b, err := io.ReadAll(io.NewSectionReader(s.lockFile, 0, maxNamespaceLen))
	if err != nil {
		return "", fmt.Errorf("reading the agent's PID namespace: %w", err)
	}
	return string(b), nil
}
