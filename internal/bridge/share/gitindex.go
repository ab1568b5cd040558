package share

import (
	"bytes"
	"encoding/binary"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// maxIndexSize is the size in bytes of an index with about 500,000 files.
const maxIndexSize = 64 << 20

var usesSHA256 = regexp.MustCompile(`(?im)^\s*objectformat\s*=\s*"?sha256`)

// hashSize returns the bytes of an object ID in a Git directory, or 0 if its configuration is unreadable.
func (f *Folder) hashSize(gitDir string) int {
	top, err := f.absolutePath()
	if err != nil {
		return 0
	}
	at := filepath.Join(top, gitDir)
	common := new(referentScan).follow(at, readText(filepath.Join(at, "commondir")))
	config := readText(filepath.Join(common, "config"))
	switch {
	case config == "":
		return 0
	case usesSHA256.MatchString(config):
		return 32
	}
	return 20
}

// isSafeIndex reports whether all paths of an index are in the work tree. Git checks a path when it adds
// it, and from then on reads and writes that file. Only versions 2 and 3 are accepted, without the
// extensions that add entries or locate them. See gitformat-index(5).
func isSafeIndex(index []byte, hashSize int) bool {
	const headerSize = 12 // the signature, the version and the number of entries
	if hashSize == 0 || len(index) < headerSize+hashSize {
		return false
	}
	version := binary.BigEndian.Uint32(index[4:])
	isKnownVersion := version == 2 || version == 3
	if string(index[:4]) != "DIRC" || !isKnownVersion {
		return false
	}
	// Git finds the extension EOIE, which locates the others, at a fixed distance from the end.
	tail := index[max(0, len(index)-12-2*hashSize):]
	if bytes.Contains(tail, []byte("EOIE\x00")) {
		return false
	}
	rest := index[headerSize : len(index)-hashSize]
	for range binary.BigEndian.Uint32(index[8:]) {
		name, size, ok := parseIndexEntry(rest, hashSize)
		if !ok || !isInWorkTree(name) {
			return false
		}
		rest = rest[size:]
	}
	return hasOnlySafeExtensions(rest)
}

// parseIndexEntry returns the path and the size in bytes of the entry at the start of data.
func parseIndexEntry(data []byte, hashSize int) (name string, size int, ok bool) {
	const statSize, flagsSize, extendedFlag, nameMask = 40, 2, 0x4000, 0xfff
	start := statSize + hashSize + flagsSize // of the path
	if len(data) < start {
		return "", 0, false
	}
	flags := int(binary.BigEndian.Uint16(data[start-flagsSize:]))
	if flags&extendedFlag != 0 {
		start += flagsSize
	}
	length := flags & nameMask
	size = (start + length + 8) &^ 7 // one to eight NUL bytes pad the entry to a multiple of eight
	if size > len(data) || bytes.IndexByte(data[start:], 0) != length {
		return "", 0, false
	}
	return string(data[start : start+length]), size, true
}

// hasOnlySafeExtensions reports whether data consists of whole extensions that neither add nor locate entries.
func hasOnlySafeExtensions(data []byte) bool {
	const headerSize = 8 // the signature and the size
	for len(data) >= headerSize && matchesAny("TREE REUC UNTR FSMN", string(data[:4])) {
		end := headerSize + int64(binary.BigEndian.Uint32(data[4:]))
		if end > int64(len(data)) {
			return false
		}
		data = data[end:]
	}
	return len(data) == 0
}

// isInWorkTree reports whether an index entry's path stays in the work tree and out of .git, on any filesystem.
func isInWorkTree(entry string) bool {
	isDots := func(name string) bool { return strings.Trim(name, ". ") == "" }
	isGitDir := func(name string) bool { return name == ".git" || strings.HasPrefix(name, "git~") }
	return filepath.IsLocal(entry) && !slices.ContainsFunc(strings.Split(filepath.ToSlash(entry), "/"), isDots) &&
		!slices.ContainsFunc(foldPath(entry), isGitDir)
}
