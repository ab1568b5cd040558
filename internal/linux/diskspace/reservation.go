package diskspace

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// reservation is the space that one Pod has allocated in advance, as a file; see docs/adr/0044. The Pod's allocations
// draw from it whatever the state of the disk, and return what they free. Disk.mu guards it.
type reservation struct {
	path string // "" once it has ended
	size int64
	used func() int64 // the bytes of the Pod's copies, which count toward size
	// balance is the allocated part of the file, and lent is what running allocations have drawn. The file ends
	// in a hole of that size, so that the Pod gets it back if the agent is killed.
	balance, lent int64
}

func (r *reservation) missing() int64 { return max(0, r.size-r.used()-r.balance-r.lent) }

// resize sets the balance, unless that fails.
func (r *reservation) resize(balance int64) error {
	if r.path == "" {
		return nil
	}
	var err error
	if balance > r.balance {
		err = errors.Join(os.MkdirAll(filepath.Dir(r.path), 0o700), Allocate(r.path, balance))
	}
	if err == nil {
		r.balance = balance
	}
	// The reservation's state is right even if the file's is not, and the next call repeats this.
	_, _ = os.Truncate(r.path, r.balance), os.Truncate(r.path, r.balance+r.lent)
	return err
}

// Allocate gives the file at least size bytes, all of which have blocks on the disk.
func Allocate(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := beneath.IgnoringEINTR(func() error { return unix.Fallocate(int(f.Fd()), 0, 0, size) }); err != nil {
		return &fs.PathError{Op: "fallocate", Path: path, Err: err}
	}
	return nil
}

// Reserve keeps size bytes for a Pod in the file at path, less those that used reports. It adopts an existing file,
// and admits what is missing like a new mount. It returns an error, such as a *FullError, only while the Pod
// has no space at all. Calls for one Pod must not overlap.
func (d *Disk) Reserve(podUID, path string, size int64, used func() int64) error {
	d.mu.Lock()
	r := d.reservations[podUID]
	if r == nil {
		r = &reservation{path: path}
		if info, err := os.Stat(path); err == nil {
			_ = r.resize(info.Size()) // after an error, it is missing
		}
		if d.reservations == nil {
			d.reservations = map[string]*reservation{}
		}
		d.reservations[podUID] = r
	}
	r.size, r.used = size, used
	missing := r.missing()
	d.mu.Unlock()
	if missing == 0 {
		return nil
	}
	space := d.NewAllocation("")
	err := space.Set(Admission, 0, Amount{Bytes: missing})
	if err == nil {
		err = space.Commit(func() error { return r.resize(r.balance + min(missing, r.missing())) })
	}
	if missing < size {
		return nil // the Pod has started, and the rest follows when there is room
	}
	return err
}

// Unreserve ends the Pod's reservation, if it has one.
func (d *Disk) Unreserve(podUID, path string) error {
	d.mu.Lock()
	if r := d.reservations[podUID]; r != nil {
		r.path, r.size, r.balance = "", 0, 0
		delete(d.reservations, podUID)
	}
	d.mu.Unlock()
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
