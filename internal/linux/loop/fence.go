package loop

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A device that is in use cannot be detached, but its size can be limited. The limit is also the only record of a fence,
// so that needs no disk space, and ends with the device.
const (
	// preparedLimit exceeds the size of any file, and so has no effect.
	preparedLimit = 1 << 60
	// fencedLimit is less than one block, so the kernel fails every request as beyond the end of the device. It is one
	// sector, because older kernels skip that check for an empty device.
	fencedLimit = 512
)

// PrepareFence returns an error if Fence would, but leaves the device working. Before Linux 5.19, the kernel may refuse
// to limit a device that is mounted.
func PrepareFence(minor uint32) error { return setSizeLimit(minor, preparedLimit) }

// IsFencePrepared reports whether PrepareFence or Fence has succeeded for the device.
func IsFencePrepared(minor uint32) bool {
	limit := readSizeLimit(sysfsDir(minor))
	return limit == preparedLimit || limit == fencedLimit
}

// Fence waits for the device's running requests, and makes all later ones fail. Its file can then be attached to another
// device, although this one is still mounted.
func Fence(minor uint32) error { return setSizeLimit(minor, fencedLimit) }

func setSizeLimit(minor uint32, limit uint64) error {
	device, err := openDevice(minor, os.O_RDWR)
	if err != nil {
		return err
	}
	defer device.Close()
	status, err := unix.IoctlLoopGetStatus64(int(device.Fd()))
	if err != nil {
		return fmt.Errorf("read the status of %s: %w", device.Name(), err)
	}
	status.Sizelimit = limit
	if err := unix.IoctlLoopSetStatus64(int(device.Fd()), status); err != nil {
		return fmt.Errorf("limit the size of %s: %w", device.Name(), err)
	}
	return nil
}

// readSizeLimit returns the limit of the device with this directory in sysfs. It is 0 if there is none, or after an error.
func readSizeLimit(dir string) uint64 {
	text, _ := os.ReadFile(dir + "/loop/sizelimit")
	limit, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	return limit
}

const maxDevices = 1 << 20 // the number of minor numbers

// claim returns ErrAttached unless loopN may be attached to backing. It locks byte N of the open file description, which
// the device keeps until it is detached. So the locks on a file name its devices, and all others must be fenced.
func claim(backing *os.File, n int) error {
	earlierAttempts := unix.Flock_t{Type: unix.F_UNLCK}
	if err := unix.FcntlFlock(backing.Fd(), unix.F_OFD_SETLK, &earlierAttempts); err != nil {
		return &fs.PathError{Op: "unlock", Path: backing.Name(), Err: err}
	}
	own := unix.Flock_t{Type: unix.F_WRLCK, Start: int64(n), Len: 1}
	err := unix.FcntlFlock(backing.Fd(), unix.F_OFD_SETLK, &own)
	if errors.Is(err, unix.EAGAIN) {
		return ErrAttached
	}
	if err != nil {
		return &fs.PathError{Op: "lock", Path: backing.Name(), Err: err}
	}
	return checkFenced(backing, 0, maxDevices)
}

// CheckAttachable returns ErrAttached if Attach would, without attaching the file.
func CheckAttachable(path string) error {
	backing, err := os.Open(path)
	if err != nil {
		return err
	}
	defer backing.Close()
	return checkFenced(backing, 0, maxDevices)
}

// checkFenced returns ErrAttached if a device with a number in [first, end) has the file, and is not fenced.
func checkFenced(backing *os.File, first, end int64) error {
	if first >= end {
		return nil
	}
	// The kernel returns any one of the other descriptions' locks in the range.
	found := unix.Flock_t{Type: unix.F_WRLCK, Start: first, Len: end - first}
	if err := unix.FcntlFlock(backing.Fd(), unix.F_OFD_GETLK, &found); err != nil {
		return &fs.PathError{Op: "read the locks of", Path: backing.Name(), Err: err}
	}
	if found.Type == unix.F_UNLCK {
		return nil
	}
	n := found.Start
	if found.Len != 1 || readSizeLimit(fmt.Sprintf("/sys/block/loop%d", n)) != fencedLimit {
		return ErrAttached
	}
	if err := checkFenced(backing, first, n); err != nil {
		return err
	}
	return checkFenced(backing, n+1, end)
}
