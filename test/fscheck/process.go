package fscheck

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

// processEnv is set in a process that makes the system calls of a checker.
const processEnv = "FSCHECK_PROCESS"

// callTimeout is how long a system call may take. A filesystem must return long before, with an error
// if necessary.
const callTimeout = 3 * time.Minute

// call is one system call, or a few in a row, that a process shall make.
type call struct {
	Do       string // as in Options.Refuses
	Path, To string
	FD       int
	Flags    int
	Offset   int64
	Length   int
	Data     []byte
}

// writes reports whether the call writes bytes.
func (q call) writes() bool {
	return q.Do == "write" || q.Do == "map" && q.Flags&writes != 0
}

func (q call) String() string {
	text := q.Do
	if q.Path != "" {
		text += " " + q.Path
	}
	if q.To != "" {
		text += " to " + q.To
	}
	if q.Path == "" {
		text += fmt.Sprintf(" descriptor %d", q.FD)
	}
	switch q.Do {
	case "open":
		text += flagNames(q.Flags)
	case "read", "write", "map":
		text += fmt.Sprintf(" offset %d length %d", q.Offset, q.Length)
	case "truncate":
		text += fmt.Sprintf(" to %d", q.Offset)
	}
	return text + q.variant()
}

// variant is what the flags of other calls than open mean.
func (q call) variant() string {
	switch {
	case q.Do == "write" && q.Flags == appends:
		return " (append)"
	case q.Do == "close" && q.Flags == duplicate:
		return " (of a duplicate)"
	case q.Do == "map" && q.Flags == writes|syncs:
		return " (write, msync)"
	case q.Do == "map" && q.Flags == writes:
		return " (write)"
	}
	return ""
}

func flagNames(flags int) string {
	text := [...]string{" to read", " to write", " to read and write"}[flags&syscall.O_ACCMODE]
	for _, f := range []struct {
		flag int
		name string
	}{{os.O_CREATE, " O_CREAT"}, {os.O_EXCL, " O_EXCL"}, {os.O_TRUNC, " O_TRUNC"}, {os.O_APPEND, " O_APPEND"}} {
		if flags&f.flag != 0 {
			text += f.name
		}
	}
	return text
}

type response struct {
	Errno syscall.Errno
	N     int // bytes, a size or a descriptor
	Data  []byte
	Names []string
}

// process is another process that makes system calls, one after the other.
type process struct {
	mu        sync.Mutex
	cmd       *exec.Cmd
	to, from  *os.File
	calls     *gob.Encoder
	responses *gob.Decoder
}

func (o Options) command() *exec.Cmd {
	// Without the signals by which Go interrupts its threads, no call ends with EINTR.
	env := []string{processEnv + "=1", "GODEBUG=asyncpreemptoff=1"}
	if o.Command != nil {
		return o.Command(env)
	}
	// A program of go test lies in a folder that other users may not enter; this link
	// leads there all the same.
	cmd := exec.Command("/proc/self/exe", "-test.run", "^$")
	cmd.Env, cmd.Dir = append(os.Environ(), env...), "/"
	if o.UID != 0 || o.GID != 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(o.UID), Gid: uint32(o.GID)}}
	}
	return cmd
}

func startProcess(cmd *exec.Cmd) (*process, error) {
	in, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer in.Close()
	from, out, err := os.Pipe()
	if err != nil {
		to.Close()
		return nil, err
	}
	defer out.Close()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, out, os.Stderr
	if err := cmd.Start(); err != nil {
		to.Close()
		from.Close()
		return nil, err
	}
	return &process{cmd: cmd, to: to, from: from, calls: gob.NewEncoder(to), responses: gob.NewDecoder(from)}, nil
}

func (p *process) do(q call) (response, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.from.SetReadDeadline(time.Now().Add(callTimeout)); err != nil {
		return response{}, err
	}
	if err := p.calls.Encode(q); err != nil {
		return response{}, fmt.Errorf("%w (does TestMain call fscheck.Main first?)", err)
	}
	var a response
	err := p.responses.Decode(&a)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return a, fmt.Errorf("no response in %s", callTimeout)
	}
	if errors.Is(err, io.EOF) {
		return a, errors.New("the process has ended (does TestMain call fscheck.Main first?)")
	}
	return a, err
}

// end does not wait long: a process that is blocked in a filesystem cannot be killed.
func (p *process) end() {
	p.to.Close()
	ended := make(chan struct{})
	go func() {
		_ = p.cmd.Wait()
		close(ended)
	}()
	for range 2 {
		select {
		case <-ended:
		case <-time.After(5 * time.Second):
			_ = p.cmd.Process.Kill()
		}
	}
	p.from.Close()
}
