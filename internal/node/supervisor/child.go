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
	order   *order
	started time.Time
	cmd     *exec.Cmd
	wait    func() error
	pidfd   *os.File // closed when the exit is there
	words   *words

	tooBig atomic.Bool   // the supervisor ends it for its memory
	done   chan struct{} // closed when exit is there
	exit   *Exit         // guarded by the service's mu
}

func (k *child) signal(s syscall.Signal) { _ = k.cmd.Process.Signal(s) } // it may have ended

// stop sends SIGTERM now and SIGKILL after grace.
func (k *child) stop(grace time.Duration) {
	k.signal(unix.SIGTERM)
	time.AfterFunc(grace, func() { k.signal(unix.SIGKILL) })
}

// dead tells whether it has ended.
func (k *child) dead() bool {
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

// settle waits until the exit of a child that has ended is there, which takes no
// longer than to read what is left in a pipe.
func (k *child) settle() {
	if !k.dead() {
		return
	}
	select {
	case <-k.done:
	case <-time.After(killTime):
	}
}

// start starts a child. The caller calls finish then.
func (s *service) start(o *order, files rights) (*child, error) {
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
	if s.ending {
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
	case s.ending:
		return &failure{codeEnding, "it is ending"}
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
func (s *service) launch(o *order, files rights) (*child, error) {
	if o.CacheName != "" {
		if err := s.makeCache(o.CacheName, o.UID, o.GID); err != nil {
			return nil, err
		}
	}
	k := &child{id: rand.Text(), order: o, started: time.Now(), done: make(chan struct{})}
	k.words = &words{prefix: o.Use + " " + k.id + ": ", to: s.Output, panics: &s.panics}
	k.cmd = &exec.Cmd{
		Args: asStrings(o.Args), Env: asStrings(o.Env), Dir: "/", Stdout: k.words, Stderr: k.words,
		ExtraFiles: append(slices.Clone(files[1:]), files[0]),
		WaitDelay:  wordsTime,
	}
	ctx, stop := context.WithTimeoutCause(context.Background(), startTime, errors.New("the start took too long"))
	defer stop()
	var err error
	if k.wait, err = confined.Start(ctx, k.cmd, confined.Spec{UID: o.UID, GID: o.GID, ByFile: true}); err != nil {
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
	exit := Exit{Code: k.cmd.ProcessState.ExitCode(), Words: k.words.end(), At: time.Now()}
	if status, ok := k.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		exit.Signal = status.Signal()
	}
	exit.Memory = k.tooBig.Load() && exit.Signal == unix.SIGKILL
	s.mu.Lock()
	k.exit = &exit
	s.running--
	s.dropOldest()
	s.mu.Unlock()
	close(k.done)
	k.pidfd.Close()
	s.Log.Info("a child has ended", "use", k.order.Use, "id", k.id, "how", exit.String())
	s.removeCache(k.order.CacheName, k.order.UID, k.order.GID)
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

// all are the children that are known now.
func (s *service) all() []*child {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.children)
}

func (s *service) find(id string) *child {
	for _, k := range s.all() {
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
	return Child{ID: k.id, Use: k.order.Use, Note: k.order.Note, UID: k.order.UID, Started: k.started, Ended: k.exit}
}

func (s *service) list() (all []Child) {
	for _, k := range s.all() {
		k.settle()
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
	k.settle()
	s.mu.Lock()
	defer s.mu.Unlock()
	if k.exit == nil {
		return refuse("the child %s runs: stop it first", id)
	}
	s.children = slices.DeleteFunc(s.children, func(other *child) bool { return other == k })
	return nil
}

// end ends the children.
func (s *service) end() {
	s.mu.Lock()
	s.ending = true
	running := s.running
	s.mu.Unlock()
	s.Log.Info("the supervisor ends", "running", running, "grace", s.Grace.String())
	for _, k := range s.all() {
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
	for _, k := range s.all() {
		if !k.dead() {
			s.Log.Warn("a child does not end and is killed", "use", k.order.Use, "id", k.id)
			k.signal(unix.SIGKILL)
		}
	}
	select {
	case <-done:
	case <-time.After(killTime): // one that hangs in the kernel; the kernel ends it with us
	}
}
