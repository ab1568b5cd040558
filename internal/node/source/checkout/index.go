package checkout

import (
	"bytes"
	"crypto/sha1"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// The layout of version 2 of Git's index; see gitformat-index(5). Each entry starts with ten numbers of four bytes.
const (
	indexSignature   = "DIRC\x00\x00\x00\x02"
	indexHeaderBytes = 12

	ctimeOffset = 0
	mtimeOffset = 8
	inodeOffset = 20
	uidOffset   = 28
	gidOffset   = 32
	sizeOffset  = 36
	pathOffset  = 62

	// maxIndexBytes limits the memory of RefreshIndex. An index of 200,000 files has about 25 MiB.
	maxIndexBytes = 32 << 20
)

var errUnknownIndex = errors.New("the index is too large, or has another format than version 2")

// RefreshIndex updates the index of a checkout whose files have been recreated with their content and their mtimes. Git
// would otherwise take each for modified, because its inode, ctime and perhaps owner differ: `git status` would read
// them all, and `git reset --hard` would write them all into the copy. It does not run git, because the content is
// untrusted. Nothing else may use dir. After an error, the checkout is still correct.
func RefreshIndex(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("opening the checkout: %w", err)
	}
	defer root.Close()
	file, err := root.OpenFile(".git/index", os.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("opening the index: %w", err)
	}
	defer file.Close()
	index, err := readIndex(file)
	if err != nil {
		return fmt.Errorf("reading the index: %w", err)
	}
	body := index[:len(index)-sha1.Size]
	if err := refreshEntries(root, body); err != nil {
		return err
	}
	checksum := sha1.Sum(body)
	copy(index[len(body):], checksum[:])
	if _, err := file.WriteAt(index, 0); err != nil {
		return fmt.Errorf("writing the index: %w", err)
	}
	return nil
}

func readIndex(file *os.File) ([]byte, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	hasValidSize := info.Size() >= indexHeaderBytes+sha1.Size && info.Size() <= maxIndexBytes
	if !info.Mode().IsRegular() || !hasValidSize {
		return nil, errUnknownIndex
	}
	index := make([]byte, info.Size())
	if _, err := io.ReadFull(file, index); err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(index, []byte(indexSignature)) {
		return nil, errUnknownIndex
	}
	return index, nil
}

// refreshEntries changes the entries in an index without its checksum.
func refreshEntries(root *os.Root, index []byte) error {
	count := binary.BigEndian.Uint32(index[len(indexSignature):])
	rest := index[indexHeaderBytes:]
	for range count {
		if len(rest) < pathOffset {
			return errUnknownIndex
		}
		path, _, _ := bytes.Cut(rest[pathOffset:], []byte{0})
		// One to eight NULs end the path, and pad the entry to a multiple of eight bytes.
		length := (pathOffset + len(path) + 8) &^ 7
		if len(rest) < length {
			return errUnknownIndex
		}
		refreshEntry(root, string(path), rest[:length])
		rest = rest[length:]
	}
	return nil
}

// refreshEntry leaves the entry of a file that is missing, or has another size or mtime, for Git to look at.
func refreshEntry(root *os.Root, path string, entry []byte) {
	info, err := root.Lstat(path)
	if err != nil {
		return
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	sameSize := binary.BigEndian.Uint32(entry[sizeOffset:]) == uint32(info.Size())
	sameTime := binary.BigEndian.Uint32(entry[mtimeOffset:]) == uint32(info.ModTime().Unix())
	if !ok || !sameSize || !sameTime {
		return
	}
	binary.BigEndian.PutUint32(entry[ctimeOffset:], uint32(stat.Ctim.Sec))
	binary.BigEndian.PutUint32(entry[ctimeOffset+4:], uint32(stat.Ctim.Nsec))
	binary.BigEndian.PutUint32(entry[inodeOffset:], uint32(stat.Ino))
	binary.BigEndian.PutUint32(entry[uidOffset:], stat.Uid)
	binary.BigEndian.PutUint32(entry[gidOffset:], stat.Gid)
}
