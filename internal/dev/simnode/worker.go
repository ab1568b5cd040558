package simnode

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Operations of the processes in a container.
const (
	opRootfs     = "rootfs"
	opRead       = "read"
	opWrite      = "write"
	opReadDir    = "read-dir"
	opStat       = "stat"
	opChmod      = "chmod"
	opSymlink    = "symlink"
	opMkdir      = "mkdir"
	opRemove     = "remove"
	opDevice     = "device"
	opChdir      = "chdir"
	opHold       = "hold"
	opMap        = "map"
	opHeldRead   = "held-read"
	opHeldWrite  = "held-write"
	opDrop       = "drop"
	opMount      = "mount"
	opBind       = "bind"
	opRemount    = "remount"
	opUnmount    = "unmount"
	opPrivate    = "private"
	opSpawn      = "spawn"
	opKillHelper = "end"
	opPrepare    = "exec-prepare"
	opExec       = "exec"
)

// worker implements roleWorker: it executes requests inside a container. The container's init
// process is a worker, and forwards requests to its helpers, which are workers that run as another
// user or in other namespaces.
type worker struct {
	table handler

	mu       sync.Mutex
	last     int
	held     map[int]held
	helpers  map[string]helper
	prepared map[int]*program
}

// held is an open file, or a mapping of one that is no longer open.
type held struct {
	file    *os.File
	mapping []byte
}

type helper struct {
	*child
	*client
}

// program is a roleExec process that is waiting for its argv.
type program struct {
	*child
	sock *os.File
	out  bytes.Buffer
}

func newWorker() *worker {
	w := &worker{held: map[int]held{}, helpers: map[string]helper{}, prepared: map[int]*program{}}
	ops := fileOperations()
	for name, op := range map[string]handler{
		opRootfs:     noResult(func(req request) error { return req.Rootfs.enter() }),
		opMount:      noResult(mountOne),
		opBind:       noResult(bindOne),
		opRemount:    noResult(remountWritable),
		opUnmount:    noResult(unmountOne),
		opPrivate:    noResult(makePrivate),
		opHold:       w.hold,
		opMap:        w.mapFile,
		opHeldRead:   w.heldRead,
		opHeldWrite:  noResult(w.heldWrite),
		opDrop:       noResult(w.drop),
		opSpawn:      w.spawn,
		opKillHelper: noResult(w.killHelper),
		opPrepare:    w.prepare,
		opExec:       w.exec,
	} {
		ops[name] = op
	}
	w.table = dispatch(ops)
	return w
}

// handle executes req, or forwards it to the helper named in req.Via.
func (w *worker) handle(req request) (response, error) {
	if req.Via == "" {
		return w.table(req)
	}
	name, rest := route(req.Via)
	w.mu.Lock()
	h, ok := w.helpers[name]
	w.mu.Unlock()
	if !ok {
		return response{}, fmt.Errorf("helper %q: %w", name, ErrExited)
	}
	req.Via = rest
	return h.call(req)
}

// spawn starts the helper named req.To and returns its PID in this PID namespace. It runs as
// req.UID and req.GID with only req.Caps or, if req.Flag is set, as this user in new user and
// mount namespaces.
func (w *worker) spawn(req request) (response, error) {
	ours, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return response{}, err
	}
	defer theirs.Close()
	cmd := role(self, roleWorker, "helper "+req.To, theirs)
	if req.Flag {
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNS,
			UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}},
		}
	} else {
		// Switching from uid 0 drops all capabilities, and exec restores only the ambient ones.
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(req.UID), Gid: uint32(req.GID)}, AmbientCaps: req.Caps}
	}
	c, err := start(cmd)
	if err != nil {
		ours.Close()
		return response{}, fmt.Errorf("starting helper %q: %w", req.To, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.helpers[req.To] = helper{child: c, client: newClient(ours)}
	return response{N: c.pid()}, nil
}

// killHelper kills the helper named req.To.
func (w *worker) killHelper(req request) error {
	w.mu.Lock()
	h, ok := w.helpers[req.To]
	delete(w.helpers, req.To)
	w.mu.Unlock()
	if !ok {
		return fmt.Errorf("helper %q: %w", req.To, ErrExited)
	}
	defer h.close()
	return h.kill()
}

// prepare starts a roleExec process and returns its PID in this PID namespace. The process waits
// until exec is called.
func (w *worker) prepare(req request) (response, error) {
	ours, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return response{}, err
	}
	defer theirs.Close()
	p := &program{sock: ours}
	cmd := role(self, roleExec, req.Argv[0], theirs)
	cmd.Stdout, cmd.Stderr = &p.out, &p.out
	p.child, err = start(cmd)
	if err != nil {
		ours.Close()
		return response{}, fmt.Errorf("starting a process: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepared[p.pid()] = p
	return response{N: p.pid()}, nil
}

// exec sends argv to a prepared process and returns its exit status and output.
func (w *worker) exec(req request) (response, error) {
	w.mu.Lock()
	p := w.prepared[req.Handle]
	delete(w.prepared, req.Handle)
	w.mu.Unlock()
	if p == nil {
		return response{}, fmt.Errorf("process %d: %w", req.Handle, ErrExited)
	}
	defer p.sock.Close()
	if err := json.NewEncoder(p.sock).Encode(req); err != nil {
		return response{}, errors.Join(fmt.Errorf("starting a program: %w", err), p.kill())
	}
	// A successful exec closes the socket; otherwise the process sends an error.
	var failed response
	err := json.NewDecoder(p.sock).Decode(&failed)
	<-p.done
	if err == nil {
		return response{}, failed.Err
	}
	if !errors.Is(err, io.EOF) {
		return response{}, fmt.Errorf("starting a program: %w", err)
	}
	return response{N: exitStatus(p.cmd), Text: p.out.String()}, nil
}

// exitStatus returns the exit code, or 128 plus the signal, as a shell does.
func exitStatus(cmd *exec.Cmd) int {
	if ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return cmd.ProcessState.ExitCode()
}

func mountOne(req request) error {
	if err := unix.Mount("own", req.Path, req.To, 0, ""); err != nil {
		return &fs.PathError{Op: "mount", Path: req.Path, Err: err}
	}
	return nil
}

func bindOne(req request) error {
	if err := unix.Mount(req.Path, req.To, "", unix.MS_BIND, ""); err != nil {
		return &fs.PathError{Op: "mount", Path: req.To, Err: err}
	}
	return nil
}

func remountWritable(req request) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(req.Path, &stat); err != nil {
		return &fs.PathError{Op: "statfs", Path: req.Path, Err: err}
	}
	kept := uintptr(stat.Flags) & (unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC) // their ST_ flags are equal
	if err := unix.Mount("", req.Path, "", unix.MS_REMOUNT|unix.MS_BIND|kept, ""); err != nil {
		return &fs.PathError{Op: "mount", Path: req.Path, Err: err}
	}
	return nil
}

func unmountOne(req request) error {
	if err := unix.Unmount(req.Path, unix.UMOUNT_NOFOLLOW); err != nil {
		return &fs.PathError{Op: "umount", Path: req.Path, Err: err}
	}
	return nil
}

func makePrivate(req request) error {
	if err := unix.Mount("", req.Path, "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return &fs.PathError{Op: "mount", Path: req.Path, Err: err}
	}
	return nil
}
