package sandbox

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// A command does not get sandboxd's own pipes. If a background process kept one open, sandboxd would wait for ten seconds,
// kill that process and fail the call. It would also collect any amount of output, which the client could not receive.

const (
	// lateOutputTimeout is how long output may follow the shell's exit, as it does after `exec > >(tee log)`.
	lateOutputTimeout = 300 * time.Millisecond
	// With --truncate, both streams share headBytes, and each also keeps its last tailBytes. That fits the 4 MiB of a gRPC
	// message.
	headBytes = 3840 << 10
	tailBytes = 64 << 10
)

// relay copies one output stream of a command.
type relay struct {
	reader, writer *os.File
	done           chan error
}

func startRelay(to io.Writer) (relay, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return relay{}, fmt.Errorf("create a pipe for the output: %w", err)
	}
	r := relay{reader, writer, make(chan error, 1)}
	go func() { r.done <- r.copy(to) }()
	return r, nil
}

// copy returns os.ErrDeadlineExceeded if a process may still write to the pipe after the reader's deadline.
func (r relay) copy(to io.Writer) error {
	_, copyErr := io.Copy(to, r.reader)
	if !errors.Is(copyErr, os.ErrDeadlineExceeded) {
		return copyErr
	}
	// If the client reads slowly, some of the shell's own output is still in the pipe.
	if err := r.reader.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	pending, err := unix.IoctlGetUint32(int(r.reader.Fd()), unix.TIOCINQ)
	if err != nil {
		return err
	}
	if _, err := io.CopyN(to, r.reader, int64(pending)); err != nil {
		return err
	}
	return copyErr
}

// finishRelays follows the shell's exit. It leaves the pipes that are still open to a helper, because without a reader,
// SIGPIPE would end a background server when it logs a request.
func finishRelays(stdout, stderr relay) error {
	deadline := time.Now().Add(lateOutputTimeout)
	for _, r := range []relay{stdout, stderr} {
		if err := errors.Join(r.writer.Close(), r.reader.SetReadDeadline(deadline)); err != nil {
			return err
		}
	}
	if err := errors.Join(<-stdout.done, <-stderr.done); !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	helper := exec.Cmd{
		Path:        "/proc/self/exe",
		Args:        []string{helperName, "runtime", "discard"},
		Env:         []string{},
		ExtraFiles:  []*os.File{stdout.reader, stderr.reader},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	return helper.Start()
}

// awaitDrain returns once a pipe is empty, or has no reader. Five seconds after a command's exit, sandboxd drops what it
// has not read, and still reports success. It reads only as fast as the client's connection allows.
func awaitDrain(fd int) {
	var stat unix.Stat_t
	if unix.Fstat(fd, &stat) != nil || stat.Mode&unix.S_IFMT != unix.S_IFIFO {
		return
	}
	// No event shows that a pipe is empty. The loss of its reader is an error, which poll always reports.
	for interval := 100 * time.Microsecond; ; interval = min(2*interval, 50*time.Millisecond) {
		if unread, err := unix.IoctlGetUint32(fd, unix.TIOCINQ); err != nil || unread == 0 {
			return
		}
		timeout := unix.NsecToTimespec(interval.Nanoseconds())
		if failed, _ := unix.Ppoll([]unix.PollFd{{Fd: int32(fd)}}, &timeout, nil); failed > 0 { // a signal only ends the interval
			return
		}
	}
}

func newRuntimeDiscard(o *options) *cobra.Command {
	return &cobra.Command{
		Use:              "discard",
		Short:            "Read the descriptors 3 and 4 to their end",
		Hidden:           true, // only finishRelays needs it
		Args:             cobra.NoArgs,
		PersistentPreRun: o.runAsTool,
		Run: func(*cobra.Command, []string) {
			hideName()
			var readers sync.WaitGroup
			for _, fd := range []uintptr{3, 4} {
				readers.Go(func() { _, _ = io.Copy(io.Discard, os.NewFile(fd, "pipe")) }) // no client awaits an error
			}
			readers.Wait()
		},
	}
}

// truncator passes on the start of a stream, and keeps its end for flush.
type truncator struct {
	to      io.Writer
	written *atomic.Int64 // to both streams
	tail    []byte
	omitted int64
}

func (t *truncator) Write(data []byte) (int, error) {
	if t.written.Add(int64(len(data))) <= headBytes {
		return t.to.Write(data)
	}
	t.tail = append(t.tail, data...)
	excess := max(0, len(t.tail)-tailBytes)
	t.tail = t.tail[excess:]
	t.omitted += int64(excess)
	return len(data), nil
}

func (t *truncator) flush() {
	if t.omitted > 0 {
		fmt.Fprintf(t.to, "\n[%d bytes omitted: redirect the output to a file, or use commands.start()]\n", t.omitted)
	}
	fmt.Fprintf(t.to, "%s", t.tail)
}
