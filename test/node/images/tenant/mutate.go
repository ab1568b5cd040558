package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/datalayer/node-mounts/test/mutator"
)

// mutate fails at the first operation whose result differs between a directory and its shadow copy.
func mutate(args []string, out io.Writer) error {
	flags := newFlags("mutate")
	seed, count := flags.Uint64("seed", 0, "of the operations"), flags.Int("count", 100, "of the operations")
	forkable := flags.Bool("forkable", false, "create nothing that behaves differently in a lower layer")
	if err := flags.Parse(args); err != nil || flags.NArg() != 2 {
		return usageError("want [-seed N] [-count N] [-forkable] DIR SHADOW")
	}
	dir, shadow := flags.Arg(0), flags.Arg(1)
	ready(out)
	m := mutator.Mutator{Rand: rand.New(rand.NewPCG(*seed, 0)), Root: shadow, Scope: mutator.Unprivileged}
	for i := range *count {
		op := m.Next()
		if *forkable && differsInLowerLayer(op) {
			continue
		}
		got, want := op.Apply(dir), op.Apply(shadow)
		gotErrno, _ := errors.AsType[syscall.Errno](got)
		wantErrno, _ := errors.AsType[syscall.Errno](want)
		if gotErrno != wantErrno {
			return fmt.Errorf("operation %d, %s: %v, but %v in the shadow copy", i, op.Description, got, want) //nolint:errorlint // either may be nil
		}
	}
	return nil
}

// differsInLowerLayer reports whether an operation can create a hard link or a long path. In a lower layer of overlayfs,
// a write separates hard links, and renaming a directory fails with EXDEV if its path exceeds redirect_max.
func differsInLowerLayer(op mutator.Operation) bool {
	const redirectMax = 256
	return strings.HasPrefix(op.Description, "link ") || len(op.Description) > redirectMax
}

// printTree prints a line for each path beneath a directory. The lines of a copy are the same.
func printTree(args []string, out io.Writer) error {
	root, err := one(args, "DIR")
	if err != nil {
		return err
	}
	var lines strings.Builder
	firstPaths := map[uint64]string{} // by inode number
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		content, err := readContent(path, info.Mode())
		name, inode := strings.TrimPrefix(path, root+"/"), info.Sys().(*syscall.Stat_t).Ino
		fmt.Fprintf(&lines, "%q %s %.6x", name, info.Mode(), sha256.Sum256(content))
		if first, linked := firstPaths[inode]; linked {
			fmt.Fprintf(&lines, " linked to %q", first)
		} else {
			firstPaths[inode] = name
		}
		lines.WriteByte('\n')
		return err
	})
	if err == nil {
		_, err = io.WriteString(out, lines.String())
	}
	return err
}

func readContent(path string, mode fs.FileMode) ([]byte, error) {
	switch mode.Type() {
	case 0:
		return os.ReadFile(path)
	case fs.ModeSymlink:
		target, err := os.Readlink(path)
		return []byte(target), err
	}
	return nil, nil
}
