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

// Main runs this process as a child to be, if it was started as one, and says whether
// it was. A program with a Server calls it before anything else, and exits with code.
func Main(args []string) (code int, ours bool) { return confined.Main(args) }

// child is one that was started.
type child struct {
	id      string
	spec    *startRequest
	started time.Time
	cmd     *exec.Cmd
	wait    func() error
	pidfd   *os.File // closed when the exit is there
	output  *childOutput

	overMemory atomic.Bool   // the supervisor ends it for its memory
	done       chan struct{} // closed when exit is there
	exit       *Exit         // guarded by the service's mu
}

func (k *child) signal(s syscall.Signal) { _ = k.cmd.Process.Signal(s) } // it may have ended

// stop sends SIGTERM now and SIGKILL after grace.
func (k *child) stop(grace time.Duration) {
	k.signal(unix.SIGTERM)
	time.AfterFunc(grace, func() { k.signal(unix.SIGKILL) })
}

// exited tells whether it has ended.
func (k *child) exited() bool {
	raw, err := k.pidfd.SyscallConn()
	if err != nil {
		return true
	}
	ended := false
	err = raw.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		ended = n > 0
	})
	return ended || err != nil
}

// awaitExitRecord waits until the exit of a child that has ended is there, which takes no
// longer than to read what is left in a pipe.
func (k *child) awaitExitRecord() {
	if !k.exited() {
		return
	}
	select {
	case <-k.done:
	case <-time.After(killTimeout):
	}
}

// start starts a child. The caller calls finish then.
func (s *service) start(o *startRequest, files receivedFiles) (*child, error) {
	if err := checkProgram(files[0]); err != nil {
		return nil, err
	}
	if err := s.reserve(o.CacheName); err != nil {
		return nil, err
	}
	k, err := s.launch(o, files)
	if err != nil {
		s.Log.Warn("a child could not be started", "use", o.Use, "error", err)
		s.removeCache(o.CacheName, o.UID, o.GID)
		s.mu.Lock()
		s.running--
		s.mu.Unlock()
		s.work.Done()
		return nil, err
	}
	s.Log.Info("a child was started", "use", o.Use, "id", k.id, "uid", o.UID, "pid", k.cmd.Process.Pid, "program", string(o.Args[0]))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.children = append(s.children, k)
	if s.shuttingDown {
		k.signal(unix.SIGTERM) // the others were told before this one was known
	}
	return k, nil
}

// checkProgram refuses what execve would refuse less clearly.
func checkProgram(f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || info.Mode()&0o111 == 0 {
		return refuse("the program is no regular file that can be executed (%v)", info.Mode())
	}
	return nil
}

// reserve counts a child that is about to be started, and takes the name of its cache.
// What it counts is in s.work.
func (s *service) reserve(cache string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.shuttingDown:
		return &failure{codeShuttingDown, "it is ending"}
	case s.running >= s.MaxChildren:
		return refuse("%d children run, which is as many as may", s.running)
	case cache != "" && s.CacheRoot == "":
		return refuse("this supervisor has no folder for caches: start it with --cache-root")
	case s.caches[cache]:
		return refuse("the cache %s is in use, or is being removed: choose another name", cache)
	}
	if cache != "" {
		s.caches[cache] = true
	}
	s.running++
	s.work.Add(1)
	return nil
}

// launch starts the process of a child.
func (s *service) launch(o *startRequest, files receivedFiles) (*child, error) {
	if o.CacheName != "" {
		if err := s.createCache(o.CacheName, o.UID, o.GID); err != nil {
			return nil, err
		}
	}
	k := &child{id: rand.Text(), spec: o, started: time.Now(), done: make(chan struct{})}
	k.output = &childOutput{prefix: o.Use + " " + k.id + ": ", to: s.Output, panics: &s.panics}
	k.cmd = &exec.Cmd{
		Args: asStrings(o.Args), Env: asStrings(o.Env), Dir: "/", Stdout: k.output, Stderr: k.output,
		ExtraFiles: append(slices.Clone(files[1:]), files[0]),
		WaitDelay:  outputTimeout,
	}
	ctx, stop := context.WithTimeoutCause(context.Background(), startTimeout, errors.New("the start took too long"))
	defer stop()
	var err error
	if k.wait, err = confined.Start(ctx, k.cmd, confined.Spec{UID: o.UID, GID: o.GID, ExecLastFile: true}); err != nil {
		return nil, err
	}
	// Of the kind that does not block, so that a client's goroutine can wait for it.
	fd, err := unix.PidfdOpen(k.cmd.Process.Pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		k.signal(unix.SIGKILL)
		_ = k.wait()
		return nil, os.NewSyscallError("pidfd_open", err)
	}
	k.pidfd = os.NewFile(uintptr(fd), "pidfd")
	return k, nil
}

// finish waits for the end of a child and records it.
func (s *service) finish(k *child) {
	defer s.work.Done()
	_ = k.wait() // the state says how it ended
	exit := Exit{Code: k.cmd.ProcessState.ExitCode(), Output: k.output.finish(), At: time.Now()}
	if status, ok := k.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		exit.Signal = status.Signal()
	}
	exit.OutOfMemory = k.overMemory.Load() && exit.Signal == unix.SIGKILL
	s.mu.Lock()
	k.exit = &exit
	s.running--
	s.dropOldest()
	s.mu.Unlock()
	close(k.done)
	k.pidfd.Close()
	s.Log.Info("a child has ended", "use", k.spec.Use, "id", k.id, "how", exit.String())
	s.removeCache(k.spec.CacheName, k.spec.UID, k.spec.GID)
}

// dropOldest keeps the list of those that have ended bounded.
func (s *service) dropOldest() {
	if len(s.children)-s.running <= s.MaxChildren {
		return
	}
	if i := slices.IndexFunc(s.children, func(k *child) bool { return k.exit != nil }); i >= 0 {
		s.children = slices.Delete(s.children, i, i+1)
	}
}

// snapshot are the children that are known now.
func (s *service) snapshot() []*child {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.children)
}

func (s *service) find(id string) *child {
	for _, k := range s.snapshot() {
		if k.id == id {
			return k
		}
	}
	return nil
}

// view is what a client is told of a child.
func (s *service) view(k *child) Child {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Child{ID: k.id, Use: k.spec.Use, Note: k.spec.Note, UID: k.spec.UID, Started: k.started, Exit: k.exit}
}

func (s *service) list() (all []Child) {
	for _, k := range s.snapshot() {
		k.awaitExitRecord()
		all = append(all, s.view(k))
	}
	return all
}

// forget drops a child that has ended.
func (s *service) forget(id string) *failure {
	k := s.find(id)
	if k == nil {
		return nil
	}
	k.awaitExitRecord()
	s.mu.Lock()
	defer s.mu.Unlock()
	if k.exit == nil {
		return refuse("the child %s runs: stop it first", id)
	}
	s.children = slices.DeleteFunc(s.children, func(other *child) bool { return other == k })
	return nil
}

// shutdown ends the children.
func (s *service) shutdown() {
	s.mu.Lock()
	s.shuttingDown = true
	running := s.running
	s.mu.Unlock()
	s.Log.Info("the supervisor ends", "running", running, "grace", s.Grace.String())
	for _, k := range s.snapshot() {
		k.signal(unix.SIGTERM)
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
	for _, k := range s.snapshot() {
		if !k.exited() {
			s.Log.Warn("a child does not end and is killed", "use", k.spec.Use, "id", k.id)
			k.signal(unix.SIGKILL)
		}
	}
	select {
	case <-done:
	case <-time.After(killTimeout): // one that hangs in the kernel; the kernel ends it with us
	}
}
