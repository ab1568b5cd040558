package supervisor

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/confined"
)

// child is a process that the supervisor started.
type child struct {
	id      string
	spec    *startRequest
	started time.Time
	cmd     *exec.Cmd
	wait    func() error
	pidfd   *os.File // closed once exit is set
	output  *outputPipe

	overMemory atomic.Bool   // set when the supervisor kills it for exceeding its memory limit
	done       chan struct{} // closed once exit is set
	exit       *Exit         // guarded by service.mu
}

func (proc *child) signal(s syscall.Signal) { _ = proc.cmd.Process.Signal(s) } // fails only if it has exited

// stop sends SIGTERM now and SIGKILL after grace.
func (proc *child) stop(grace time.Duration) {
	proc.signal(unix.SIGTERM)
	time.AfterFunc(grace, func() { proc.signal(unix.SIGKILL) })
}

// exited reports whether the process has exited. Its exit may not be recorded yet.
func (proc *child) exited() bool {
	raw, err := proc.pidfd.SyscallConn()
	if err != nil {
		return true
	}
	readable := false
	err = raw.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		readable = n > 0
	})
	return readable || err != nil
}

// awaitExitRecord waits until finish has recorded the exit, if the process has exited. That takes
// only as long as draining its output pipe.
func (proc *child) awaitExitRecord() {
	if !proc.exited() {
		return
	}
	select {
	case <-proc.done:
	case <-time.After(killTimeout):
	}
}

// start starts a child. On success, the caller must call finish.
func (s *service) start(req *startRequest, files receivedFiles) (*child, error) {
	if err := checkProgram(files[0]); err != nil {
		return nil, err
	}
	inherited, err := s.reserve(req)
	if err != nil {
		return nil, err
	}
	if req.CacheName != "" && !inherited {
		if err := s.createCache(req.CacheName, req.UID, req.GID); err != nil {
			s.abandonStart(req, inherited, err)
			return nil, err
		}
	}
	proc, err := s.launch(req, files)
	if err != nil {
		s.abandonStart(req, inherited, err)
		return nil, err
	}
	s.Log.Info("started a child", "use", req.Use, "id", proc.id, "uid", req.UID, "pid", proc.cmd.Process.Pid, "program", string(req.Args[0]))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.children = append(s.children, proc)
	if s.shuttingDown {
		proc.signal(unix.SIGTERM) // shutdown signaled the others before this one was registered
	}
	return proc, nil
}

// checkProgram rejects files that execve would reject with a less helpful error.
func checkProgram(f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || info.Mode()&0o111 == 0 {
		return refuse("the program is not an executable regular file (%v)", info.Mode())
	}
	return nil
}

// reserve takes a child slot and the cache name, and adds one to s.work. inherited is true if an
// exited child has kept the cache.
func (s *service) reserve(req *startRequest) (inherited bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, inherited := s.caches[req.CacheName]
	switch {
	case s.shuttingDown:
		return false, &failure{codeShuttingDown, "shutting down"}
	case s.running >= s.MaxChildren:
		return false, refuse("the limit of %d running children is reached", s.running)
	case req.CacheName != "" && s.CacheRoot == "":
		return false, refuse("this supervisor has no cache root: start it with --cache-root")
	case inherited && !c.canPassTo(req):
		return false, refuse("the cache %s is in use, or is being removed: choose another name", req.CacheName)
	case inherited:
		c.refs++
		c.idle = false
	case req.CacheName != "":
		s.caches[req.CacheName] = &cache{creator: req, refs: 1}
	}
	s.running++
	s.work.Add(1)
	return inherited, nil
}

// abandonStart undoes reserve for a child that failed to start with err. inherited is the result of reserve.
func (s *service) abandonStart(req *startRequest, inherited bool, err error) {
	s.Log.Warn("starting a child failed", "use", req.Use, "error", err)
	s.mu.Lock()
	s.running--
	if inherited {
		s.caches[req.CacheName].idle = true
	}
	s.mu.Unlock()
	s.releaseCache(req)
	s.work.Done()
}

// launch starts the process of a child. files[0] is its program, and the others are its descriptors from 3 on.
func (s *service) launch(req *startRequest, files receivedFiles) (*child, error) {
	proc := &child{id: rand.Text(), spec: req, started: time.Now(), done: make(chan struct{})}
	output, writeEnd, err := newOutputPipe(&childOutput{prefix: req.Use + " " + proc.id + ": ", to: s.Output, panics: &s.panics})
	if err != nil {
		return nil, err
	}
	defer writeEnd.Close()
	proc.output = output
	proc.cmd = &exec.Cmd{
		Args: asStrings(req.Args), Env: asStrings(req.Env), Dir: "/", Stdout: writeEnd, Stderr: writeEnd,
		ExtraFiles: append(slices.Clone(files[1:]), files[0]),
	}
	ctx, stop := context.WithTimeoutCause(context.Background(), startTimeout, errors.New("the start timed out"))
	defer stop()
	proc.wait, err = confined.Start(ctx, proc.cmd, confined.Spec{UID: req.UID, GID: req.GID, ExecLastFile: true})
	if err != nil {
		return nil, err
	}
	// Non-blocking, so that the client can wait for it in Go's poller.
	fd, err := unix.PidfdOpen(proc.cmd.Process.Pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		proc.signal(unix.SIGKILL)
		_ = proc.wait()
		return nil, os.NewSyscallError("pidfd_open", err)
	}
	proc.pidfd = os.NewFile(uintptr(fd), "pidfd")
	return proc, nil
}

// finish waits for a child to exit, records the exit and releases its cache, unless that is kept.
func (s *service) finish(proc *child) {
	defer s.work.Done()
	_ = proc.wait() // ProcessState has the result
	exit := Exit{Code: proc.cmd.ProcessState.ExitCode(), Output: proc.output.finish(), At: time.Now()}
	if status, ok := proc.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		exit.Signal = status.Signal()
	}
	exit.OutOfMemory = proc.overMemory.Load() && exit.Signal == unix.SIGKILL
	if proc.spec.KeepCache {
		s.removeTempDir(proc.spec)
	}
	s.mu.Lock()
	proc.exit = &exit
	s.running--
	if proc.spec.KeepCache {
		s.caches[proc.spec.CacheName].idle = true
	}
	dropped := s.dropOldest()
	s.mu.Unlock()
	close(proc.done)
	proc.pidfd.Close()
	s.Log.Info("a child exited", "use", proc.spec.Use, "id", proc.id, "exit", exit.String())
	if !proc.spec.KeepCache {
		s.releaseCache(proc.spec)
	}
	if dropped != nil && dropped.spec.KeepCache {
		s.releaseCache(dropped.spec)
	}
}

// dropOldest keeps at most MaxChildren exited children, and returns the one that it dropped, or nil.
// The caller holds s.mu.
func (s *service) dropOldest() *child {
	if len(s.children)-s.running <= s.MaxChildren {
		return nil
	}
	return s.dropFirst(func(proc *child) bool { return proc.exit != nil })
}

// dropFirst removes and returns the first child that matches, or nil. The caller holds s.mu.
func (s *service) dropFirst(match func(*child) bool) *child {
	i := slices.IndexFunc(s.children, match)
	if i < 0 {
		return nil
	}
	proc := s.children[i]
	s.children = slices.Delete(s.children, i, i+1)
	return proc
}

// allChildren returns a copy of s.children.
func (s *service) allChildren() []*child {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.children)
}

func (s *service) find(id string) *child {
	for _, proc := range s.allChildren() {
		if proc.id == id {
			return proc
		}
	}
	return nil
}

// describe returns the client's representation of a child.
func (s *service) describe(proc *child) Child {
	c := Child{ID: proc.id, Use: proc.spec.Use, Note: proc.spec.Note, UID: proc.spec.UID, Started: proc.started, Warning: proc.output.warning()}
	if proc.spec.KeepCache {
		c.KeptCache = proc.spec.CacheName
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.Exit = proc.exit
	return c
}

func (s *service) list() (all []Child) {
	for _, proc := range s.allChildren() {
		proc.awaitExitRecord()
		all = append(all, s.describe(proc))
	}
	return all
}

// forget removes an exited child from the list, and releases its kept cache.
func (s *service) forget(id string) *failure {
	proc := s.find(id)
	if proc == nil {
		return nil
	}
	proc.awaitExitRecord()
	s.mu.Lock()
	if proc.exit == nil {
		s.mu.Unlock()
		return refuse("the child %s is running: stop it first", id)
	}
	dropped := s.dropFirst(func(other *child) bool { return other == proc })
	s.mu.Unlock()
	if dropped != nil && proc.spec.KeepCache {
		s.releaseCache(proc.spec)
	}
	return nil
}

// shutdown sends SIGTERM to all children, and SIGKILL after the grace period.
func (s *service) shutdown() {
	s.mu.Lock()
	s.shuttingDown = true
	running := s.running
	s.mu.Unlock()
	s.Log.Info("shutting down", "running", running, "grace", s.Grace.String())
	for _, proc := range s.allChildren() {
		proc.signal(unix.SIGTERM)
	}
	done := make(chan struct{})
	go func() {
		s.work.Wait()
		close(done)
	}()
	select {
	case <-done:
		return
	case <-time.After(s.Grace):
	}
	for _, proc := range s.allChildren() {
		if !proc.exited() {
			s.Log.Warn("killing a child after the grace period", "use", proc.spec.Use, "id", proc.id)
			proc.signal(unix.SIGKILL)
		}
	}
	select {
	case <-done:
	case <-time.After(killTimeout): // stuck in the kernel; it dies with the PID namespace
	}
}
