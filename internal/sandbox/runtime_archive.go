package sandbox

import (
	"archive/tar"
	"bufio"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// This file transfers a directory as a tar stream, with the permissions of a command, and in an image without tar. Like
// sandboxd, it reaches only the workdir. node_mounts/sandboxes/_directories.py is the other side.

const (
	archiveBufferBytes = 1 << 20
	// topEntry is the first in an archive, and has the mode of the directory itself.
	topEntry = "."
)

func newRuntimePack(o *options) *cobra.Command {
	return &cobra.Command{
		Use:              "pack PATH",
		Short:            "Write a directory of sandboxd's workdir to stdout, as a tar",
		Hidden:           true, // only the client needs it
		Args:             cobra.ExactArgs(1),
		PersistentPreRun: o.runAsTool,
		RunE: func(cmd *cobra.Command, args []string) error {
			dir, err := openInWorkdir(args[0], mustExist)
			if err != nil {
				return err
			}
			defer dir.Close()
			return dir.pack(cmd.OutOrStdout())
		},
	}
}

func newRuntimeUnpack(o *options) *cobra.Command {
	return &cobra.Command{
		Use:              "unpack PATH",
		Short:            "Add the files of the tar on stdin to a directory of sandboxd's workdir",
		Hidden:           true, // only the client needs it
		Args:             cobra.ExactArgs(1),
		PersistentPreRun: o.runAsTool,
		RunE: func(cmd *cobra.Command, args []string) error {
			// If the client is gone, sandboxd kills the command's group, and closes stdin. This process then deletes its partial file.
			_, _ = unix.Setsid() // it fails only for a group's leader
			return unpackInWorkdir(args[0], cmd.InOrStdin())
		},
	}
}

// transferDir is the directory of a transfer.
type transferDir struct {
	*os.Root
	// isCovered reports whether another mount covers an entry, which is relative to the directory.
	isCovered func(name string, isDir bool) bool
}

func nothingIsCovered(string, bool) bool { return false }

const mustExist fs.FileMode = 0

// openInWorkdir opens the directory at a path of a filesPlan. It creates a missing one with createMode, unless that is mustExist.
func openInWorkdir(path string, createMode fs.FileMode) (transferDir, error) {
	dir := transferDir{isCovered: nothingIsCovered}
	top, err := filepath.EvalSymlinks(filepath.Join(os.Getenv(stateDirVariable), filesLinkName))
	if err != nil {
		return dir, err
	}
	if top == rootfs.BindDir {
		isCovered, err := coveredInRoot()
		if err != nil {
			return dir, err
		}
		dir.isCovered = func(name string, isDir bool) bool {
			resolved, _ := new(resolver).resolve(path+"/"+name, !isDir)
			return isCovered(resolved)
		}
	}
	workdir, err := os.OpenRoot(top)
	if err != nil {
		return dir, err
	}
	defer workdir.Close()
	name := filepath.Join(".", strings.TrimPrefix(path+"/", top+"/")) // a path in a root has no such prefix
	if info, err := workdir.Stat(name); err == nil && !info.IsDir() { // opening a FIFO would block
		return dir, &fs.PathError{Op: "open", Path: path, Err: syscall.ENOTDIR}
	}
	if createMode != mustExist {
		if err := workdir.MkdirAll(filepath.Dir(name), 0o777); err != nil {
			return dir, err
		}
		if err := workdir.MkdirAll(name, createMode); err != nil {
			return dir, err
		}
	}
	dir.Root, err = workdir.OpenRoot(name)
	return dir, err
}

// pack writes a FIFO in place of a socket, a device, another mount or an entry that vanishes meanwhile, so the client can
// report them.
func (d transferDir) pack(to io.Writer) error {
	buffered := bufio.NewWriterSize(to, archiveBufferBytes)
	archive := tar.NewWriter(buffered)
	top, err := d.Stat(topEntry)
	if err != nil {
		return err
	}
	if err := archive.WriteHeader(&tar.Header{Name: topEntry, Typeflag: tar.TypeDir, Mode: int64(top.Mode().Perm())}); err != nil {
		return err
	}
	if err := d.packChildren(archive, d.Root, ""); err != nil {
		return err
	}
	return errors.Join(archive.Close(), buffered.Flush())
}

// packChildren does not use fs.WalkDir, which refuses the names that are not UTF-8.
func (d transferDir) packChildren(archive *tar.Writer, dir *os.Root, prefix string) error {
	listing, err := dir.Open(".")
	if err != nil {
		return err
	}
	names, err := listing.Readdirnames(0)
	if err := errors.Join(err, listing.Close()); err != nil {
		return err
	}
	for _, name := range names {
		err := d.packEntry(archive, dir, name, prefix+name)
		if errors.Is(err, fs.ErrNotExist) {
			err = archive.WriteHeader(&tar.Header{Name: prefix + name, Typeflag: tar.TypeFifo})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (d transferDir) packEntry(archive *tar.Writer, dir *os.Root, name, path string) error {
	info, err := dir.Lstat(name)
	if err != nil {
		return inArchive(path, err)
	}
	header := &tar.Header{Name: path, Mode: int64(info.Mode().Perm())}
	kind := info.Mode().Type()
	if d.isCovered(path, info.IsDir()) {
		kind = fs.ModeIrregular
	}
	switch kind {
	case fs.ModeDir:
		child, err := dir.OpenRoot(name)
		if err != nil {
			return inArchive(path, err)
		}
		defer child.Close()
		header.Typeflag = tar.TypeDir
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		return d.packChildren(archive, child, path+"/")
	case fs.ModeSymlink:
		header.Typeflag = tar.TypeSymlink
		if header.Linkname, err = dir.Readlink(name); err != nil {
			return inArchive(path, err)
		}
		return archive.WriteHeader(header)
	case 0:
		return inArchive(path, packFile(archive, dir, name, header))
	}
	header.Typeflag = tar.TypeFifo
	return archive.WriteHeader(header)
}

func packFile(archive *tar.Writer, dir *os.Root, name string, header *tar.Header) error {
	file, err := dir.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat() // a command may have replaced the file
	if err != nil {
		return err
	}
	header.Size = info.Size()
	if err := archive.WriteHeader(header); err != nil {
		return err
	}
	_, err = io.CopyN(archive, file, header.Size)
	if errors.Is(err, io.EOF) {
		return errors.New("a command truncated the file while it was read")
	}
	return err
}

// inArchive names the entry at which an error occurred. The error's own path is relative to some directory.
func inArchive(path string, err error) error {
	if err == nil {
		return nil
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno
	}
	return fmt.Errorf("%q: %w", path, err)
}

func unpackInWorkdir(path string, from io.Reader) error {
	archive := tar.NewReader(bufio.NewReaderSize(from, archiveBufferBytes))
	top, err := archive.Next()
	if err != nil {
		return fmt.Errorf("read the archive: %w", err)
	}
	if filepath.Clean(top.Name) != topEntry {
		return fmt.Errorf("the archive starts with %q instead of its directory", top.Name)
	}
	dir, err := openInWorkdir(path, top.FileInfo().Mode().Perm()|0o700)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.unpack(archive)
}

// unpack keeps the directory's other files. Each file appears whole or not at all.
func (d transferDir) unpack(archive *tar.Reader) error {
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}
		if d.isCovered(header.Name, header.Typeflag == tar.TypeDir) {
			return inArchive(header.Name, errCovered)
		}
		if err := unpackEntry(d.Root, header, archive); err != nil {
			return inArchive(header.Name, err)
		}
	}
}

func unpackEntry(dir *os.Root, header *tar.Header, content io.Reader) error {
	path := filepath.Clean(header.Name)
	mode := header.FileInfo().Mode().Perm()
	if header.Typeflag == tar.TypeDir {
		return dir.MkdirAll(path, mode|0o700) // its files follow
	}
	parent, err := dir.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()
	name := filepath.Base(path)
	replaced, err := fileToReplace(parent, name)
	if err != nil {
		return err
	}
	temp := ".upload-" + rand.Text()
	switch header.Typeflag {
	case tar.TypeReg:
		err = createFile(parent, temp, mode, replaced, content)
	case tar.TypeSymlink:
		err = parent.Symlink(header.Linkname, temp)
	default:
		return errors.New("this is no file, directory or symlink")
	}
	if err == nil {
		err = parent.Rename(temp, name)
	}
	if err != nil {
		_ = parent.Remove(temp) // it may not exist
	}
	return err
}

// fileToReplace returns the regular file with this name, or nil. As with tar, it may be read-only, like Git's objects.
func fileToReplace(dir *os.Root, name string) (fs.FileInfo, error) {
	info, err := dir.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case info.IsDir():
		return nil, syscall.EISDIR
	case info.Mode().IsRegular():
		return info, nil
	}
	return nil, nil
}

// createFile gives a file that replaces another the mode and the owner of that one, so a private file stays private.
func createFile(dir *os.Root, name string, mode fs.FileMode, replaced fs.FileInfo, content io.Reader) error {
	if replaced != nil {
		mode = 0o600
	}
	file, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	if replaced != nil {
		stat := replaced.Sys().(*syscall.Stat_t)
		_ = file.Chown(int(stat.Uid), int(stat.Gid)) // only root may give a file away
		err = errors.Join(err, file.Chmod(replaced.Mode().Perm()))
	}
	return errors.Join(err, file.Close())
}
