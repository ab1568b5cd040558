package diskspace

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// reservation is the space that one Pod has allocated in advance, as a file; see docs/design/mounts.md#reservations.
// The Pod's allocations draw from it whatever the state of the disk, and return what they free. Disk.mu guards it.
type reservation struct {
	path string // "" once it has ended
	size int64
	used func() int64 // the bytes of the Pod's copies, which count toward size
	// balance is the allocated part of the file, and lent is what running allocations have drawn. The file ends
	// in a hole of that size, so that the Pod gets it back if the agent is killed.
	balance, lent int64
}

// missing returns the part of size that is neither used by copies, nor in the file, nor lent.
func (r *reservation) missing() int64 { return max(0, r.size-r.used()-r.balance-r.lent) }

// resize sets the balance and adjusts the file to it. If the file cannot grow, the balance is unchanged.
func (r *reservation) resize(balance int64) error {
	if r.path == "" {
		return nil
	}
	defer r.truncate()
	if balance > r.balance {
		if err := os.MkdirAll(filepath.Dir(r.path), 0o700); err != nil {
			return err
		}
		if err := Allocate(r.path, balance); err != nil {
			return err
		}
	}
	r.balance = balance
	return nil
}

// truncate frees the file's blocks beyond the balance, and appends the hole for what is lent. Errors are ignored:
// the reservation's state is right even if the file's is not, and the next resize repeats this.
func (r *reservation) truncate() {
	_ = os.Truncate(r.path, r.balance)
	_ = os.Truncate(r.path, r.balance+r.lent)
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
	r := d.reservationLocked(podUID, path)
	r.size, r.used = size, used
	missing := r.missing()
	d.mu.Unlock()
	if missing == 0 {
		return nil
	}
	err := d.refill(r, missing)
	if missing < size {
		return nil // the Pod has started, and the rest follows when there is room
	}
	return err
}

// reservationLocked returns the Pod's reservation. A new one adopts the file that an earlier agent has left at path.
func (d *Disk) reservationLocked(podUID, path string) *reservation {
	if r := d.reservations[podUID]; r != nil {
		return r
	}
	r := &reservation{path: path}
	if info, err := os.Stat(path); err == nil {
		_ = r.resize(info.Size()) // after an error, these bytes count as missing
	}
	if d.reservations == nil {
		d.reservations = map[string]*reservation{}
	}
	d.reservations[podUID] = r
	return r
}

// refill takes up to missing bytes of the disk's free space, and adds them to the balance of r.
func (d *Disk) refill(r *reservation, missing int64) error {
	space := d.NewAllocation("")
	if err := space.Set(Admission, 0, Amount{Bytes: missing}); err != nil {
		return err
	}
	return space.Commit(func() error {
		stillMissing := min(missing, r.missing())
		return r.resize(r.balance + stillMissing)
	})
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
