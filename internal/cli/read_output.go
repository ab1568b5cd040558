package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// A download writes a sandbox's content. After an error, that may be incomplete.
type download func(io.Writer) error

func stdoutIsTerminal() bool { return term.IsTerminal(int(os.Stdout.Fd())) }

// print outputs the content once it is complete, because tar and git can take a part of it for the whole. A terminal
// gets it escaped.
func (d download) print(op *operation) error {
	spool, err := os.CreateTemp("", ".node-mounts-export-*")
	if err != nil {
		return fmt.Errorf("create a temporary file: %w", err)
	}
	defer func() { _ = os.Remove(spool.Name()) }()
	defer spool.Close()
	if err := d(io.MultiWriter(spool, byteCounter{op.progress})); err != nil {
		return err
	}
	_ = os.Remove(spool.Name()) // SIGPIPE would skip the deferred call
	content := io.NewSectionReader(spool, 0, math.MaxInt64)
	if stdoutIsTerminal() {
		err = copyEscaped(op.out, content)
	} else {
		_, err = io.Copy(op.out, content)
	}
	if err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// save replaces a file once the content is complete and durable.
func (d download) save(op *operation, name string) error {
	info, err := os.Lstat(name)
	if err == nil && !info.Mode().IsRegular() {
		return cmdline.Usage(fmt.Errorf("--output %s is not a regular file", name), "redirect standard output instead")
	}
	spool, err := os.CreateTemp(filepath.Dir(name), ".node-mounts-export-*")
	if err != nil {
		return fmt.Errorf("create a temporary file: %w", err)
	}
	defer func() { _ = os.Remove(spool.Name()) }()
	defer spool.Close()
	if err := d(io.MultiWriter(spool, byteCounter{op.progress})); err != nil {
		return err
	}
	if err := spool.Sync(); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	if err := spool.Close(); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return os.Rename(spool.Name(), name)
}

// copyEscaped copies text, and escapes all that could control a terminal, as a string of Go would.
func copyEscaped(to io.Writer, from io.Reader) error {
	in := bufio.NewReader(from)
	out := bufio.NewWriter(to) // Flush returns the error of any write
	for {
		next, err := in.Peek(utf8.UTFMax)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if len(next) == 0 {
			return out.Flush()
		}
		r, size := utf8.DecodeRune(next)
		isInvalid := r == utf8.RuneError && size == 1
		isHarmless := r == '\n' || r == '\t' || unicode.IsGraphic(r)
		if isHarmless && !isInvalid {
			_, _ = out.Write(next[:size])
		} else {
			quoted := strconv.Quote(string(next[:size]))
			_, _ = out.WriteString(quoted[1 : len(quoted)-1])
		}
		_, _ = in.Discard(size) // they are in the buffer
	}
}
