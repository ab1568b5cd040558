package fscheck

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"syscall"

	"golang.org/x/sys/unix"
)

// Flags of calls other than open.
const (
	appends   = 1 // write: at the end, wherever that is
	duplicate = 1 // close: of a duplicate, the descriptor stays
	writes    = 1 // map: write, not read
	syncs     = 2 // map: msync before munmap
)

// Main must be called first in TestMain. In a worker process that [Check] started, it executes
// system calls and does not return.
func Main() {
	if os.Getenv(processEnv) == "" {
		return
	}
	// A page of a mapped file that cannot be read is an error here, not the end.
	debug.SetPanicOnFault(true)
	unix.Umask(0o022)
	calls, responses := gob.NewDecoder(os.Stdin), gob.NewEncoder(os.Stdout)
	for {
		var q call
		err := calls.Decode(&q)
		if err == nil {
			err = responses.Encode(serve(q))
		}
		if errors.Is(err, io.EOF) {
			os.Exit(0)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "a process of fscheck:", err)
			os.Exit(1)
		}
	}
}

func serve(q call) (a response) {
	var err error
	switch q.Do {
	case "open":
		a.N, err = unix.Open(q.Path, q.Flags|unix.O_CLOEXEC, 0o644)
	case "read":
		a.Data, err = read(q.FD, q.Offset, q.Length)
	case "write":
		if q.Flags == appends {
			a.N, err = unix.Write(q.FD, q.Data)
		} else {
			a.N, err = unix.Pwrite(q.FD, q.Data, q.Offset)
		}
	case "map":
		err = mapped(q, &a)
	case "fsync":
		err = unix.Fsync(q.FD)
	case "close":
		err = closed(q)
	case "truncate":
		if q.Path == "" {
			err = unix.Ftruncate(q.FD, q.Offset)
		} else {
			err = unix.Truncate(q.Path, q.Offset)
		}
	default:
		err = servePath(q, &a)
	}
	if err != nil && !errors.As(err, &a.Errno) {
		fmt.Fprintln(os.Stderr, "a process of fscheck:", err)
		os.Exit(1)
	}
	return a
}

func servePath(q call, a *response) error {
	switch q.Do {
	case "stat":
		var s unix.Stat_t
		err := unix.Stat(q.Path, &s)
		a.N = int(s.Size)
		return err
	case "look":
		fd, err := unix.Open(q.Path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		a.Data, err = read(fd, 0, 1<<30)
		return errors.Join(err, unix.Close(fd))
	case "readdir":
		entries, err := os.ReadDir(q.Path)
		for _, e := range entries {
			a.Names = append(a.Names, e.Name())
		}
		return err
	case "unlink":
		return unix.Unlink(q.Path)
	case "rename", "rename folder":
		return unix.Rename(q.Path, q.To)
	case "link":
		return unix.Link(q.Path, q.To)
	case "symlink":
		return unix.Symlink(q.Path, q.To)
	case "mkdir":
		return unix.Mkdir(q.Path, 0o755)
	case "rmdir":
		return unix.Rmdir(q.Path)
	}
	return fmt.Errorf("no call is named %q", q.Do)
}

// read reads until length or the end, as programs do.
func read(fd int, offset int64, length int) ([]byte, error) {
	var data []byte
	for piece := 64 << 10; len(data) < length; piece = min(2*piece, 4<<20) {
		buffer := make([]byte, min(piece, length-len(data)))
		n, err := unix.Pread(fd, buffer, offset+int64(len(data)))
		if err != nil {
			return nil, err
		}
		if n == 0 {
			break
		}
		data = append(data, buffer[:n]...)
	}
	return data, nil
}

// mapped reads or writes a part of a file in memory. N is how far it came.
func mapped(q call, a *response) (err error) {
	// As every program does that maps a file: it must know how long that is now.
	if err := unix.Fstat(q.FD, &unix.Stat_t{}); err != nil {
		return err
	}
	start := q.Offset &^ int64(os.Getpagesize()-1)
	skip := int(q.Offset - start)
	protection := unix.PROT_READ
	if q.Flags&writes != 0 {
		protection |= unix.PROT_WRITE
	}
	memory, err := unix.Mmap(q.FD, start, skip+q.Length, protection, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	defer func() {
		if recover() != nil {
			err = syscall.EIO
		}
		if q.Flags&syncs != 0 && err == nil {
			err = unix.Msync(memory, unix.MS_SYNC)
		}
		err = errors.Join(err, unix.Munmap(memory))
	}()
	part := memory[skip:]
	if q.Flags&writes == 0 {
		data := make([]byte, q.Length)
		copy(data, part)
		a.Data = data
		return nil
	}
	// Page by page, so that N is right when one cannot be had.
	for a.N < len(q.Data) {
		end := min(len(q.Data), a.N+os.Getpagesize()-(skip+a.N)%os.Getpagesize())
		copy(part[a.N:end], q.Data[a.N:end])
		a.N = end
	}
	return nil
}

func closed(q call) error {
	fd := q.FD
	if q.Flags == duplicate {
		var err error
		if fd, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0); err != nil {
			return err
		}
	}
	return unix.Close(fd)
}
