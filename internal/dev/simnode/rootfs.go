package simnode

import (
	"bytes"
	"debug/elf"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// rootfs describes a container's root filesystem. Paths are on the host unless noted.
type rootfs struct {
	Scratch   string            `json:"scratch"`          // an empty directory to build it on
	Volume    string            `json:"volume,omitempty"` // "" for none
	Mount     string            `json:"mount,omitempty"`  // the volume's path in the container
	Private   bool              `json:"private,omitempty"`
	ReadWrite bool              `json:"readWrite,omitempty"`
	Binds     map[string]string `json:"binds,omitempty"` // host path to path in the container
}

// enter makes r the root of this process's mount namespace, in the same order as a container
// runtime. All mounts first become slaves, so that host mounts propagate in and nothing propagates
// out.
func (r rootfs) enter() error {
	if err := mountAll([]mountStep{
		{on: "/", flags: unix.MS_REC | unix.MS_SLAVE},
		{from: "rootfs", on: r.Scratch, fstype: "tmpfs", data: "mode=0755"},
	}); err != nil {
		return err
	}
	for dir, mode := range map[string]fs.FileMode{"proc": 0o555, "dev": 0o755, "old": 0o700, "tmp": 0o777 | fs.ModeSticky} {
		if err := mkdir(filepath.Join(r.Scratch, dir), mode); err != nil {
			return err
		}
	}
	if err := r.mountSystem(); err != nil {
		return err
	}
	if r.Volume != "" {
		propagation := uintptr(unix.MS_SLAVE) // mountPropagation: HostToContainer
		if r.Private {
			propagation = unix.MS_PRIVATE // mountPropagation: None
		}
		if err := r.bind(r.Volume, r.Mount, propagation); err != nil {
			return err
		}
	}
	if r.ReadWrite {
		if err := mountAll([]mountStep{{on: filepath.Join(r.Scratch, r.Mount), flags: unix.MS_BIND | unix.MS_REMOUNT}}); err != nil {
			return err
		}
	}
	files, err := programFiles()
	if err != nil {
		return err
	}
	for _, file := range files {
		if err := r.bind(file, file, unix.MS_PRIVATE); err != nil {
			return err
		}
	}
	for from, to := range r.Binds {
		if err := r.bind(from, to, unix.MS_PRIVATE); err != nil {
			return err
		}
	}
	return r.pivot()
}

// programFiles returns the dynamic loader and shared libraries needed to re-execute this binary, by
// their host paths. There are none for a static binary. Binaries are dynamic with cgo: under the
// race detector, or with a plain `go test` when a C compiler is installed.
func programFiles() ([]string, error) {
	f, err := elf.Open(self)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	section := f.Section(".interp")
	if section == nil {
		return nil, nil
	}
	loader, err := section.Data()
	if err != nil {
		return nil, err
	}
	exe, err := os.Readlink(self)
	if err != nil {
		return nil, err
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return nil, err
	}
	files := []string{string(bytes.TrimRight(loader, "\x00"))}
	for line := range strings.Lines(string(maps)) {
		// address, permissions, offset, device, inode, path
		fields := strings.Fields(line)
		if len(fields) == 6 && strings.HasPrefix(fields[5], "/") && fields[5] != exe && !slices.Contains(files, fields[5]) {
			files = append(files, fields[5])
		}
	}
	return files, nil
}

// mountSystem mounts /proc for this PID namespace and /dev/null. The device is bind-mounted,
// because a user namespace cannot create device nodes.
func (r rootfs) mountSystem() error {
	if err := mountAll([]mountStep{{
		from: "proc", on: filepath.Join(r.Scratch, "proc"), fstype: "proc",
		flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC,
	}}); err != nil {
		return err
	}
	return r.bind("/dev/null", "/dev/null", unix.MS_PRIVATE)
}

// bind bind-mounts the host file or directory from at the container path to.
func (r rootfs) bind(from, to string, propagation uintptr) error {
	on := filepath.Join(r.Scratch, to)
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	if info.IsDir() {
		err = os.MkdirAll(on, 0o755)
	} else if err = os.MkdirAll(filepath.Dir(on), 0o755); err == nil {
		err = os.WriteFile(on, nil, 0o644)
	}
	if err != nil {
		return err
	}
	return mountAll([]mountStep{
		{from: from, on: on, flags: unix.MS_BIND | unix.MS_REC},
		{on: on, flags: unix.MS_REC | propagation},
	})
}

// pivot switches to the new root and detaches the old one, so that no host path is reachable.
func (r rootfs) pivot() error {
	if err := unix.PivotRoot(r.Scratch, filepath.Join(r.Scratch, "old")); err != nil {
		return &fs.PathError{Op: "pivot_root", Path: r.Scratch, Err: err}
	}
	if err := os.Chdir("/"); err != nil {
		return err
	}
	if err := unix.Unmount("/old", unix.MNT_DETACH); err != nil {
		return &fs.PathError{Op: "umount", Path: "/old", Err: err}
	}
	return os.Remove("/old")
}

// mountStep is one call of mount(2).
type mountStep struct {
	from, on, fstype string
	flags            uintptr
	data             string
}

func mountAll(steps []mountStep) error {
	for _, s := range steps {
		if err := unix.Mount(s.from, s.on, s.fstype, s.flags, s.data); err != nil {
			return &fs.PathError{Op: fmt.Sprintf("mount(%q, %q, %#x)", s.from, s.fstype, s.flags), Path: s.on, Err: err}
		}
	}
	return nil
}

// mkdir creates a directory with exactly this mode, regardless of the umask.
func mkdir(path string, mode fs.FileMode) error {
	if err := os.Mkdir(path, mode); err != nil {
		return err
	}
	return os.Chmod(path, mode)
}
