package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// request is one JSON line from the lab to the machine's init process, which replies with a response
// before it reads the next one.
type request struct {
	Do          string // "start" or "end"
	Name        string // of the component
	Args        []string
	Log         string         // a file, appended to
	Signal      syscall.Signal // "end": sent first
	GracePeriod time.Duration  // "end": delay before SIGKILL
}

type response struct {
	Error string
	PID   int // "start": in the machine's pid namespace
}

// initProcess is the machine's init process. It starts components and reaps orphans.
type initProcess struct {
	mu      sync.Mutex
	running map[string]*component
}

type component struct {
	pid   int
	ended chan struct{}
}

// initRole executes requests from standard input until EOF. When init exits, the kernel kills all
// other processes in its pid namespace.
func initRole() int {
	s := &initProcess{running: map[string]*component{}}
	children := make(chan os.Signal, 1)
	signal.Notify(children, syscall.SIGCHLD)
	go s.reap(children)
	out := json.NewEncoder(os.Stdout)
	in := json.NewDecoder(os.Stdin)
	if err := out.Encode(response{PID: os.Getpid()}); err != nil {
		return 1
	}
	for {
		var o request
		if err := in.Decode(&o); err != nil {
			return 0
		}
		if err := out.Encode(s.handle(o)); err != nil {
			return 0
		}
	}
}

func (s *initProcess) handle(o request) response {
	var r response
	var err error
	switch o.Do {
	case "start":
		r.PID, err = s.start(o)
	case "end":
		err = s.end(o)
	default:
		err = fmt.Errorf("unknown request %q", o.Do)
	}
	if err != nil {
		r.Error = err.Error()
	}
	return r
}

func (s *initProcess) start(o request) (int, error) {
	s.mu.Lock() // ended must not run before the pid is recorded
	defer s.mu.Unlock()
	if s.running[o.Name] != nil {
		return 0, fmt.Errorf("%s runs already", o.Name)
	}
	log, err := os.OpenFile(o.Log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	none, err := os.Open(os.DevNull)
	if err != nil {
		return 0, err
	}
	defer none.Close()
	// Not os.StartProcess: its handle wants to wait for the child itself. GOGC trades memory for CPU time.
	pid, err := syscall.ForkExec(o.Args[0], o.Args, &syscall.ProcAttr{
		Dir:   "/",
		Env:   []string{"PATH=" + os.Getenv("PATH"), "HOME=/root", "LANG=C.UTF-8", "GOGC=400"},
		Files: []uintptr{none.Fd(), log.Fd(), log.Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 0, fmt.Errorf("starting %s: %w", o.Args[0], err)
	}
	s.running[o.Name] = &component{pid: pid, ended: make(chan struct{})}
	return pid, nil
}

func (s *initProcess) end(o request) error {
	s.mu.Lock()
	c := s.running[o.Name]
	s.mu.Unlock()
	if c == nil {
		return fmt.Errorf("%s does not run", o.Name)
	}
	if err := syscall.Kill(c.pid, o.Signal); err != nil {
		return fmt.Errorf("ending %s: %w", o.Name, err)
	}
	grace := time.NewTimer(o.GracePeriod)
	defer grace.Stop()
	select {
	case <-c.ended:
		return nil
	case <-grace.C:
	}
	if err := syscall.Kill(c.pid, syscall.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("killing %s: %w", o.Name, err)
	}
	<-c.ended
	return nil
}

// reap waits for every exited child, including orphans.
func (s *initProcess) reap(children <-chan os.Signal) {
	for range children {
		for {
			var status syscall.WaitStatus
			pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
			if err == syscall.EINTR {
				continue
			}
			if err != nil || pid <= 0 {
				break
			}
			s.ended(pid, status)
		}
	}
}

func (s *initProcess) ended(pid int, status syscall.WaitStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, c := range s.running {
		if c.pid == pid {
			fmt.Fprintf(os.Stderr, "%s %s (process %d) ended: exit %d, signal %d\n",
				time.Now().UTC().Format(time.RFC3339Nano), name, pid, status.ExitStatus(), status.Signal())
			close(c.ended)
			delete(s.running, name)
		}
	}
}
