package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// usageError is an invalid command line.
type usageError string

func (e usageError) Error() string { return string(e) }

// run executes one command. stop receives termination signals.
func run(args []string, stop <-chan os.Signal, out io.Writer) error {
	if len(args) == 0 {
		return usageError("no command")
	}
	name, rest := args[0], args[1:]
	switch name {
	case "wait":
		return wait(rest, stop, out)
	case "hold-open":
		return holdOpen(rest, stop, out)
	case "write-on-term":
		return writeOnTerm(rest, stop, out)
	case "append-loop":
		return repeat(rest, stop, out, appendLine)
	case "read-loop":
		return repeat(rest, stop, out, readWhole)
	case "append-through":
		return through(os.O_WRONLY|os.O_APPEND|os.O_CREATE, writeLine, rest, stop, out)
	case "read-through":
		return through(os.O_RDONLY, readAgain, rest, stop, out)
	case "list-loop":
		return repeat(rest, stop, out, listFromWithin)
	case "report":
		return report(rest, stop, out)
	case "stat":
		return stat(rest, out)
	case "crash-after":
		return crashAfter(rest, stop, out)
	case "listen":
		return listen(rest, stop, out)
	case "mutate":
		return mutate(rest, out)
	case "write-mapped":
		return writeMapped(rest)
	case "tree":
		return printTree(rest, out)
	}
	return usageError("unknown command " + name)
}

func one(args []string, what string) (string, error) {
	if len(args) != 1 {
		return "", usageError("want one argument: " + what)
	}
	return args[0], nil
}

func ready(out io.Writer) { fmt.Fprintln(out, "ready") }

// wait exits on SIGTERM. Pid 1 has no default action for it, and the Pod's deletion would take the
// whole grace period.
func wait(args []string, stop <-chan os.Signal, out io.Writer) error {
	if len(args) != 0 {
		return usageError("wait takes no argument")
	}
	children := make(chan os.Signal, 1)
	signal.Notify(children, syscall.SIGCHLD)
	defer signal.Stop(children)
	ready(out)
	for {
		select {
		case <-stop:
			return nil
		case <-children:
			for { // signals coalesce
				pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
				if err != nil || pid <= 0 {
					break
				}
			}
		}
	}
}

func holdOpen(args []string, stop <-chan os.Signal, out io.Writer) error {
	name, err := one(args, "FILE")
	if err != nil {
		return err
	}
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	ready(out)
	<-stop
	return nil
}

// writeOnTerm simulates a notebook that saves slowly after SIGTERM.
func writeOnTerm(args []string, stop <-chan os.Signal, out io.Writer) error {
	flags := newFlags("write-on-term")
	span := flags.Duration("for", 2*time.Second, "how long to go on writing")
	if err := flags.Parse(args); err != nil {
		return usageError(err.Error())
	}
	if flags.NArg() != 2 {
		return usageError("want FILE TEXT")
	}
	name, text := flags.Arg(0), flags.Arg(1)
	ready(out)
	<-stop
	end := time.After(*span)
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		// Reopen each time: the directory may have been unmounted.
		if err := appendTo(name, text+"\n"); err != nil {
			return err
		}
		select {
		case <-end:
			return nil
		case <-tick.C:
		}
	}
}

func crashAfter(args []string, stop <-chan os.Signal, out io.Writer) error {
	text, err := one(args, "DURATION")
	if err != nil {
		return err
	}
	after, err := time.ParseDuration(text)
	if err != nil {
		return usageError(err.Error())
	}
	ready(out)
	select {
	case <-stop:
		return nil
	case <-time.After(after):
	}
	// The kernel ignores SIGKILL that process 1 of a namespace sends to itself;
	// the exit status below is what a container killed by it would show.
	if err := syscall.Kill(os.Getpid(), syscall.SIGKILL); err != nil {
		return err
	}
	os.Exit(137)
	return nil
}

// listen listens on a packet socket and prints a line for each connection.
func listen(args []string, stop <-chan os.Signal, out io.Writer) error {
	path, err := one(args, "SOCKET")
	if err != nil {
		return err
	}
	l, err := net.Listen("unixpacket", path)
	if err != nil {
		return err
	}
	ready(out)
	go func() {
		<-stop
		_ = l.Close()
	}()
	for {
		c, err := l.Accept()
		if err != nil {
			return nil // stopped by a signal
		}
		fmt.Fprintln(out, "connected")
		_ = c.Close()
	}
}

// writeMapped does what the reader and the writer of a memory-mapped database do.
func writeMapped(args []string) error {
	if len(args) != 2 {
		return usageError("want MAPPED FILE")
	}
	reader, err := os.Open(args[0])
	if err != nil {
		return err
	}
	defer reader.Close()
	mapping, err := syscall.Mmap(int(reader.Fd()), 0, 1, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return err
	}
	next := mapping[0] + 1
	writer, err := os.OpenFile(args[1], os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer writer.Close()
	if _, err := writer.Write([]byte{next}); err != nil {
		return err
	}
	if mapping[0] != next {
		return fmt.Errorf("the mapping of %s has the old byte", args[0])
	}
	return nil
}
