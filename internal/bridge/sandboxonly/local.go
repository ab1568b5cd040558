package sandboxonly

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
)

const (
	// firstInode is the first inode number, which is also the node ID. It is far from the numbers
	// that filesystems allocate, and below 1<<53, above which Node.js cannot tell them apart.
	firstInode = 1<<53 - 1<<44
	// maxInodes limits memory: an inode and its name take about 250 bytes, and a mount's process is
	// killed at 512 MiB.
	maxInodes = 400_000
	// blockSize is the unit of accounting, in bytes.
	blockSize = 4096
	// permissionBits excludes setuid and setgid.
	permissionBits = 0o1777
	// kernelCacheTTL can be long, because every change goes through the kernel.
	kernelCacheTTL = time.Minute

	errNoSpace  = fuse.Status(syscall.ENOSPC)
	errNotEmpty = fuse.Status(syscall.ENOTEMPTY)
)

// inode is a file of any type. The target of a symlink is its content.
type inode struct {
	id                  uint64
	mode, links         uint32 // a directory has one link, as in Btrfs
	lookups             uint64 // the kernel's references, which include open files
	size                uint64
	blocks              uint64 // charged to the limit; covers size, so that filling a hole needs no more
	atime, mtime, ctime int64  // in Unix nanoseconds
	onDisk              bool   // it has a backing file, which may be shorter than size
}

func (n *inode) backingFile() string { return strconv.FormatUint(n.id-firstInode, 10) }

func (n *inode) touch() {
	n.mtime = now()
	n.ctime = n.mtime
}

func now() int64 { return time.Now().UnixNano() }

// localFiles holds the sandbox-only files of one mount.
type localFiles struct {
	parent    string // of root
	threshold diskspace.Threshold
	owner     fuse.Owner
	log       io.Writer

	// mu guards the fields below, and all inodes and directories. It is held while writing to the
	// disk, so that a backing file is never larger than what its inode is charged.
	mu                    sync.Mutex
	root                  *os.Root // holds the backing files; nil until the first file is created
	inodes                map[uint64]*inode
	dirs                  map[dirKey]*directory // only those with entries
	nextInode, nextOffset uint64
	maxBlocks, usedBlocks uint64
	maxInodes, usedInodes uint64 // each additional hard link counts as an inode, as in tmpfs
}

func newLocalFiles(storage Storage, owner fuse.Owner, log io.Writer) *localFiles {
	blocks := storage.Size / blockSize
	return &localFiles{
		parent:     storage.Dir,
		threshold:  storage.Threshold,
		owner:      owner,
		log:        log,
		inodes:     map[uint64]*inode{},
		dirs:       map[dirKey]*directory{},
		nextInode:  firstInode,
		nextOffset: firstOffset,
		maxBlocks:  blocks,
		maxInodes:  min(blocks, maxInodes),
	}
}

// openRootLocked creates the directory of the backing files, unless it exists.
func (s *localFiles) openRootLocked() fuse.Status {
	if s.root != nil {
		return fuse.OK
	}
	root, err := openTempRoot(s.parent)
	if err != nil {
		fmt.Fprintln(s.log, "create a directory for sandbox-only files:", err)
		return diskStatus(err)
	}
	s.root = root
	return fuse.OK
}

func openTempRoot(parent string) (*os.Root, error) {
	dir, err := os.MkdirTemp(parent, "node-mounts-sandbox-only-")
	if err != nil {
		return nil, err
	}
	return os.OpenRoot(dir)
}

func (s *localFiles) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.root == nil {
		s.maxInodes = 0 // so that no later request creates it
		return
	}
	closeErr := s.root.Close()
	removeErr := os.RemoveAll(s.root.Name())
	if err := errors.Join(closeErr, removeErr); err != nil {
		fmt.Fprintln(s.log, "delete the sandbox-only files:", err)
	}
}

// diskStatus converts an error of the backing directory. Most would be misleading in the sandbox.
func diskStatus(err error) fuse.Status {
	switch {
	case err == nil:
		return fuse.OK
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return errNoSpace
	}
	return fuse.EIO
}

// withInode calls do with s.mu held.
func (s *localFiles) withInode(id uint64, do func(*inode) fuse.Status) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.inodes[id]
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	return do(n)
}

func (s *localFiles) attrLocked(n *inode) fuse.Attr {
	attr := fuse.Attr{Ino: n.id, Mode: n.mode, Nlink: n.links, Owner: s.owner, Size: n.size, Blocks: n.blocks * (blockSize / 512), Blksize: blockSize}
	atime := time.Unix(0, n.atime)
	mtime := time.Unix(0, n.mtime)
	ctime := time.Unix(0, n.ctime)
	attr.SetTimes(&atime, &mtime, &ctime)
	return attr
}

// fillEntryLocked fills in a lookup response, and counts the kernel's new reference.
func (s *localFiles) fillEntryLocked(n *inode, out *fuse.EntryOut) {
	n.lookups++
	out.NodeId = n.id
	out.Attr = s.attrLocked(n)
	out.SetEntryTimeout(kernelCacheTTL)
	out.SetAttrTimeout(kernelCacheTTL)
}

// freeIfUnusedLocked deletes an inode that has no name and is not open.
func (s *localFiles) freeIfUnusedLocked(n *inode) {
	if n.links > 0 || n.lookups > 0 {
		return
	}
	delete(s.inodes, n.id)
	if n.onDisk {
		if err := s.root.Remove(n.backingFile()); err != nil {
			return // it still uses the disk, so it still counts
		}
	}
	s.usedBlocks -= n.blocks
	s.usedInodes--
}

// reserveLocked charges an inode for at least size bytes.
func (s *localFiles) reserveLocked(n *inode, size uint64) fuse.Status {
	more := max(blocksFor(size), n.blocks) - n.blocks
	if more > s.maxBlocks-s.usedBlocks {
		return errNoSpace
	}
	n.blocks += more
	s.usedBlocks += more
	return fuse.OK
}

func blocksFor(size uint64) uint64 { return (size + blockSize - 1) / blockSize }

// modifyLocked opens an inode's backing file for one change. Keeping it open would let the sandbox
// use up the process's file descriptors.
func (s *localFiles) modifyLocked(n *inode, change func(*os.File) error) fuse.Status {
	flags := os.O_WRONLY
	if !n.onDisk {
		flags |= os.O_CREATE | os.O_EXCL
	}
	file, err := s.root.OpenFile(n.backingFile(), flags, 0o600)
	if err != nil {
		return diskStatus(err)
	}
	n.onDisk = true
	err = change(file)
	err = errors.Join(err, file.Close())
	return diskStatus(err)
}

func (s *localFiles) truncateLocked(n *inode, size uint64) fuse.Status {
	if status := s.reserveLocked(n, size); !status.Ok() {
		return status
	}
	if size <= n.size {
		if n.onDisk {
			if status := s.modifyLocked(n, func(file *os.File) error { return file.Truncate(int64(size)) }); !status.Ok() {
				return status
			}
		}
		s.usedBlocks -= n.blocks - blocksFor(size)
		n.blocks = blocksFor(size)
	}
	n.size = size
	n.touch()
	return fuse.OK
}

func (s *localFiles) writeLocked(n *inode, offset uint64, data []byte) fuse.Status {
	disk, err := s.threshold.Stat(s.root.Name(), diskspace.Writes)
	if err != nil {
		return diskStatus(err)
	}
	if err := disk.Check(diskspace.Amount{Bytes: int64(len(data))}); err != nil {
		return diskStatus(err)
	}
	end := offset + uint64(len(data))
	if status := s.reserveLocked(n, end); !status.Ok() {
		return status
	}
	return s.modifyLocked(n, func(file *os.File) error {
		if _, err := file.WriteAt(data, int64(offset)); err != nil {
			return errors.Join(err, file.Truncate(int64(n.size))) // a partial write must not reappear when the file grows
		}
		n.size = max(n.size, end)
		n.touch()
		return nil
	})
}

// read returns the part of buffer that it filled. It does not hold s.mu while it waits for the disk.
func (s *localFiles) read(id, offset uint64, buffer []byte) ([]byte, fuse.Status) {
	var file *os.File
	status := s.withInode(id, func(n *inode) fuse.Status {
		remaining := n.size - min(offset, n.size)
		buffer = buffer[:min(uint64(len(buffer)), remaining)]
		var err error
		if n.onDisk {
			file, err = s.root.Open(n.backingFile())
		}
		return diskStatus(err)
	})
	if !status.Ok() {
		return nil, status
	}
	clear(buffer) // the backing file may be shorter, or missing
	if file != nil {
		defer file.Close()
		if _, err := file.ReadAt(buffer, int64(offset)); err != nil && !errors.Is(err, io.EOF) {
			return nil, diskStatus(err)
		}
	}
	return buffer, fuse.OK
}

// statFS reports the limits. Less is available if the disk has less.
func (s *localFiles) statFS(out *fuse.StatfsOut) fuse.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	disk, err := s.threshold.Stat(s.root.Name(), diskspace.Writes)
	if err != nil {
		return diskStatus(err)
	}
	out.Bsize, out.Frsize, out.NameLen = blockSize, blockSize, unix.NAME_MAX
	out.Blocks, out.Bfree = s.maxBlocks, s.maxBlocks-s.usedBlocks
	out.Bavail = min(out.Bfree, uint64(max(0, disk.Room().Bytes))/blockSize)
	out.Files, out.Ffree = s.maxInodes, s.maxInodes-s.usedInodes
	return fuse.OK
}
