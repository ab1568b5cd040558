package bridgefs_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/fscheck"
)

// checkTime is how long a check runs: ten minutes in make soak, or as long as
// NODE_MOUNTS_CHECK_TIME says.
func checkTime(t *testing.T) time.Duration {
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		return 10 * time.Minute
	}
	if text := os.Getenv("NODE_MOUNTS_CHECK_TIME"); text != "" {
		d, err := time.ParseDuration(text)
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	return 10 * time.Second
}

func (c *chain) options(t *testing.T) fscheck.Options {
	return fscheck.Options{
		Dir: c.mount, Seed: rand.Uint64(), Duration: checkTime(t), InPlace: true, WriteBackend: c.edit,
		ReadBackend: func(name string) ([]byte, error) { return os.ReadFile(filepath.Join(c.laptop, name)) },
		IsTemporary: func(name string) bool { return strings.HasSuffix(name, saving) },
	}
}

// notifyDelay is after how long the other side sees an edit, on a busy machine too.
const notifyDelay = 200 * time.Millisecond

// saving is how the file is called that an editor gives the name of the old one.
const saving = ".new"

// edit is what an editor on the laptop does.
func (c *chain) edit(name string, content []byte, inPlace bool) error {
	path := filepath.Join(c.laptop, name)
	defer func() { <-time.After(notifyDelay) }()
	if inPlace {
		return os.WriteFile(path, content, 0o644)
	}
	return errors.Join(os.WriteFile(path+saving, content, 0o644), os.Rename(path+saving, path))
}

// Random operations of several processes on one side, and edits on the other, held against
// what they must come to.
func TestNoByteIsLostAlteredOrInAnotherFile(t *testing.T) {
	t.Run("a link that works", func(t *testing.T) {
		t.Parallel()
		c := start(t, 2*time.Millisecond)
		fscheck.Check(t, c.options(t))
	})
	t.Run("a link that is cut and frozen", func(t *testing.T) {
		t.Parallel()
		c := start(t, 2*time.Millisecond)
		o := c.options(t)
		// The laptop closes its files when the link breaks, and one that was removed is gone then.
		o.MayRefuse = func(operation string, err syscall.Errno) bool {
			return strings.HasSuffix(operation, " removed") && err == syscall.ESTALE
		}
		o.InjectFault = func(r *rand.Rand) (end func()) {
			cable := []interface {
				Cut()
				Freeze()
				Restore()
			}{c.near, c.far}[r.IntN(2)]
			if r.IntN(2) == 0 {
				cable.Cut()
			} else {
				cable.Freeze()
			}
			return cable.Restore
		}
		fscheck.Check(t, o)
	})
}
