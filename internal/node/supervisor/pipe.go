package supervisor

import (
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// pipeCapacity is the default capacity of a pipe in bytes (pipe(7)), so one read empties it.
const pipeCapacity = 64 << 10

// outputPipe copies a child's standard output and error to a childOutput. Unlike the goroutine that
// os/exec would start, it can catch up on demand.
type outputPipe struct {
	file *os.File // the non-blocking read end; closed when the copying ends
	raw  syscall.RawConn
	done chan struct{} // closed when the copying ends

	mu     sync.Mutex // guards the fields below; held from each read until its data has been passed on
	to     *childOutput
	buffer []byte
}

// newOutputPipe copies until every copy of writeEnd is closed, or until finish.
func newOutputPipe(to *childOutput) (p *outputPipe, writeEnd *os.File, err error) {
	p = &outputPipe{to: to, buffer: make([]byte, pipeCapacity), done: make(chan struct{})}
	p.file, writeEnd, err = os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	p.raw, _ = p.file.SyscallConn() // fails only for a nil file
	go p.copy()
	return p, writeEnd, nil
}

func (p *outputPipe) copy() {
	defer close(p.done)
	defer p.file.Close()
	for more := true; more; {
		more = false
		_ = p.raw.Read(func(fd uintptr) bool { // fails at the deadline that finish sets
			n, err := p.read(fd)
			more = n > 0
			return !errors.Is(err, unix.EAGAIN)
		})
	}
}

func (p *outputPipe) read(fd uintptr) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, err := unix.Read(int(fd), p.buffer)
	if n > 0 {
		_, _ = p.to.Write(p.buffer[:n]) // never fails
	}
	return n, err
}

// catchUp processes all that the child has written so far. It does not block.
func (p *outputPipe) catchUp() {
	_ = p.raw.Control(func(fd uintptr) { _, _ = p.read(fd) }) // fails if the copying has ended
}

func (p *outputPipe) warning() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.to.warning
}

// finish waits at most outputTimeout for the end of an exited child's output, and returns its tail.
func (p *outputPipe) finish() string {
	_ = p.file.SetReadDeadline(time.Now().Add(outputTimeout)) // fails if the copying has ended
	<-p.done
	p.mu.Lock()
	defer p.mu.Unlock()
	p.buffer = nil // an exited child may stay in the list
	return p.to.finish()
}
