// Package loop attaches files to loop devices; see loop(4).
package loop

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Major is the major number of all loop devices.
const Major = 7

// The device numbers of /dev/loop-control.
const controlMajor, controlMinor = 10, 237

// attempts limits how often Attach loses a free device to another process.
const attempts = 64

var (
	// ErrUnsupported means that the kernel has no loop driver, or that this process may not use it.
	ErrUnsupported = errors.New("loop devices are not available")
	// ErrAttached means that the file is still the backing file of a loop device.
	ErrAttached = errors.New("the file is attached to another loop device")
)

// Probe returns ErrUnsupported if Attach cannot work.
func Probe() error {
	control, err := openControl()
	if err != nil {
		return err
	}
	control.Close()
	return nil
}

// Attach attaches the file at path to a free loop device, and returns that device. The kernel detaches
// it when it is neither open nor mounted any more, so a process that is killed cannot leak it.
//
// Only one device at a time can access a file, because two mounts of one image would corrupt it. A device that
// has been fenced does not count.
//
// Errors: ErrUnsupported, ErrAttached.
func Attach(path string) (device *os.File, err error) {
	backing, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer backing.Close()
	control, err := openControl()
	if err != nil {
		return nil, err
	}
	defer control.Close()
	for range attempts {
		device, err = configureFree(control, backing)
		taken := errors.Is(err, unix.EBUSY) || errors.Is(err, unix.ENXIO) || errors.Is(err, fs.ErrNotExist)
		if !taken {
			break
		}
	}
	return device, err
}

// configureFree attaches backing to the first free device. Another process may take or remove that device first.
func configureFree(control, backing *os.File) (*os.File, error) {
	n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return nil, fmt.Errorf("find a free loop device: %w", err)
	}
	if err := claim(backing, n); err != nil {
		return nil, err
	}
	device, err := openNode(fmt.Sprintf("/dev/loop%d", n), os.O_RDWR, unix.S_IFBLK, func() (uint64, error) { return deviceNumber(n) })
	if err != nil {
		return nil, err
	}
	// Direct I/O keeps the data out of a second page cache. Where the backing filesystem does not support
	// it, the kernel ignores the flag. A block size of 4 KiB meets the alignment that any disk requires.
	config := unix.LoopConfig{
		Fd:   uint32(backing.Fd()),
		Size: 4096,
		Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO},
	}
	if err := unix.IoctlLoopConfigure(int(device.Fd()), &config); err != nil {
		device.Close()
		return nil, fmt.Errorf("configure %s: %w", device.Name(), err)
	}
	return device, nil
}

// SetCapacity makes the loop device with this minor number adopt the current size of its file.
func SetCapacity(minor uint32) error {
	device, err := openDevice(minor, os.O_RDWR)
	if err != nil {
		return err
	}
	defer device.Close()
	if err := unix.IoctlSetInt(int(device.Fd()), unix.LOOP_SET_CAPACITY, 0); err != nil {
		return fmt.Errorf("set the capacity of %s: %w", device.Name(), err)
	}
	return nil
}

// OpenUnder opens for reading the loop device that has the filesystem of fd. It keeps the device attached until it is closed.
func OpenUnder(fd int) (*os.File, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, os.NewSyscallError("fstat", err)
	}
	if unix.Major(st.Dev) != Major {
		return nil, errors.New("the filesystem is not on a loop device")
	}
	device, err := openDevice(unix.Minor(st.Dev), os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	_ = unix.Fadvise(int(device.Fd()), 0, 0, unix.FADV_RANDOM) // reading ahead would only fill the page cache
	return device, nil
}

// sysfsDir returns the directory in sysfs of the loop device with this minor number.
func sysfsDir(minor uint32) string { return fmt.Sprintf("/sys/dev/block/%d:%d", Major, minor) }

// Name returns the name of the loop device with this minor number, such as "loop3".
func Name(minor uint32) (string, error) {
	link, err := os.Readlink(sysfsDir(minor))
	return filepath.Base(link), err
}

// openDevice opens the loop device with this minor number.
func openDevice(minor uint32, flag int) (*os.File, error) {
	name, err := Name(minor)
	if err != nil {
		return nil, err
	}
	return openNode("/dev/"+name, flag, unix.S_IFBLK, func() (uint64, error) { return unix.Mkdev(Major, minor), nil })
}

// deviceNumber returns the device number of loopN. Its minor is not N if the driver has max_part set.
func deviceNumber(n int) (uint64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/sys/block/loop%d/dev", n))
	if err != nil {
		return 0, err
	}
	var major, minor uint32
	if _, err := fmt.Sscanf(string(text), "%d:%d", &major, &minor); err != nil {
		return 0, fmt.Errorf("parse the device number of loop%d: %w", n, err)
	}
	return unix.Mkdev(major, minor), nil
}

// openControl opens /dev/loop-control, which also loads the driver.
func openControl() (*os.File, error) {
	control, err := openNode("/dev/loop-control", os.O_RDWR, unix.S_IFCHR, func() (uint64, error) { return unix.Mkdev(controlMajor, controlMinor), nil })
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnsupported, err)
	}
	return control, nil
}

// openNode opens a device node, and creates it if it is missing: the /dev of a privileged container has
// only the devices that existed when it started.
func openNode(path string, flag int, fileType uint32, number func() (uint64, error)) (*os.File, error) {
	f, err := os.OpenFile(path, flag, 0)
	if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	dev, err := number()
	if err != nil {
		return nil, err
	}
	if err := unix.Mknod(path, fileType|0o600, int(dev)); err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, &fs.PathError{Op: "mknod", Path: path, Err: err}
	}
	return os.OpenFile(path, flag, 0)
}
