package overlay

import (
	"cmp"
	"encoding/gob"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

const (
	// copyUpListFile lies beside the directory of an unpacked layer, and is deleted with it.
	copyUpListFile = "copy-up"
	// maxSearchedBases limits the results of searchBase that the agent remembers.
	maxSearchedBases = 64
	// These limit the memory of a search.
	maxFoundNames, maxPathLength = 20_000, 512
)

// inheritedFile is a database, or a file with hard links, in a lower layer.
type inheritedFile struct {
	Names      []string
	IsDatabase bool

	hasAllNames bool
}

// listCopyUps returns the result of searchLayer for an unpacked layer. Only the layer's first mount searches it. A list
// that a crash has torn does not decode.
func listCopyUps(layer string) (files []inheritedFile) {
	if layer == "" {
		return nil
	}
	// On a full disk, list is nil and its methods fail, so that each mount searches.
	list, _ := os.OpenFile(filepath.Join(filepath.Dir(layer), copyUpListFile), os.O_RDWR|os.O_CREATE, 0o600)
	defer list.Close()
	_ = unix.Flock(int(list.Fd()), unix.LOCK_EX) // concurrent forks wait for one search
	if gob.NewDecoder(list).Decode(&files) == nil {
		return files
	}
	files = searchLayer(layer, nil)
	_ = gob.NewEncoder(io.NewOffsetWriter(list, 0)).Encode(files)
	return files
}

// searchBase returns the result of searchLayer for the commit or the image that is mounted at dir.
func (s *Copies) searchBase(dir string, base grant.Base, skipped []string) []inheritedFile {
	if files, isKnown := s.searchedBases.Get(base); isKnown {
		return files.([]inheritedFile)
	}
	files := searchLayer(dir, skipped)
	s.searchedBases.Add(base, files)
	return files
}

// systemDirs have most files of an image, and only the databases of its package manager.
const systemDirs = "bin etc lib lib64 sbin usr/bin usr/include usr/lib usr/lib64 usr/libexec usr/sbin usr/share " +
	"usr/local/go usr/local/include usr/local/lib usr/local/share var/cache var/lib/dnf var/lib/rpm var/lib/yum"

// searchLayer returns databases first, and short paths before long ones. It lists more files than are copied up, so that
// a warning can name the rest.
func searchLayer(layer string, skipped []string) []inheritedFile {
	s := search{layer: layer, skipped: skipped, found: map[uint64]inheritedFile{}, names: map[bool]int{}}
	s.walk(".")
	files := slices.SortedFunc(maps.Values(s.found), func(a, b inheritedFile) int {
		return cmp.Or(compareByKind(a, b), cmp.Compare(len(a.Names[0]), len(b.Names[0])), cmp.Compare(a.Names[0], b.Names[0]))
	})
	files = slices.DeleteFunc(files, func(f inheritedFile) bool { return !f.IsDatabase && !f.hasAllNames })
	return slices.Clone(files[:min(len(files), 2*maxCopyUps)])
}

// compareByKind puts databases first.
func compareByKind(a, b inheritedFile) int {
	switch {
	case a.IsDatabase == b.IsDatabase:
		return 0
	case a.IsDatabase:
		return -1
	}
	return 1
}

// search collects the files of a layer, by their inode numbers. It skips what it cannot read.
type search struct {
	layer   string
	skipped []string
	found   map[uint64]inheritedFile
	// names counts those of databases, and those of other files.
	names map[bool]int
}

func (s *search) walk(dir string) {
	f, err := os.Open(filepath.Join(s.layer, dir))
	if err != nil {
		return
	}
	defer f.Close()
	for err == nil {
		var entries []fs.FileInfo
		entries, err = f.Readdir(256)
		for _, info := range entries {
			switch name := path.Join(dir, info.Name()); {
			case len(name) > maxPathLength, slices.Contains(s.skipped, name):
			case info.IsDir() && !isPackagesOrCache(filepath.Join(s.layer, name)):
				s.walk(name)
			case info.Mode().IsRegular():
				s.add(name, info.Sys().(*syscall.Stat_t))
			}
		}
	}
}

// isPackagesOrCache reports whether a directory belongs to a tool that links thousands of files, and replaces them
// instead of writing to them. The caches of Cargo and uv have a CACHEDIR.TAG.
func isPackagesOrCache(dir string) bool {
	has := func(name string) bool { return unix.Lstat(dir+"/"+name, &unix.Stat_t{}) == nil }
	isPackages := slices.Contains([]string{"node_modules", "site-packages", ".pnpm-store", ".git"}, filepath.Base(dir))
	return isPackages || has("CACHEDIR.TAG") || has("conda-meta")
}

func (s *search) add(name string, st *syscall.Stat_t) {
	file := s.found[st.Ino]
	file.IsDatabase = file.IsDatabase || isDatabase(filepath.Join(s.layer, name), st.Size)
	isOrdinary := !file.IsDatabase && st.Nlink == 1
	if isOrdinary || s.names[file.IsDatabase] == maxFoundNames {
		return
	}
	file.Names = append(file.Names, name)
	file.hasAllNames = len(file.Names) == int(st.Nlink)
	s.found[st.Ino] = file
	s.names[file.IsDatabase]++
}

// isDatabase knows SQLite, LMDB and bbolt under any name. It reads few files, because a database consists of whole pages.
func isDatabase(name string, size int64) bool {
	const minPageSize, pageHeader = 512, 16
	if slices.Contains([]string{".db", ".db3", ".sqlite", ".sqlite3", ".mdb", ".lmdb"}, strings.ToLower(path.Ext(name))) {
		return true
	}
	if size == 0 || size%minPageSize != 0 {
		return false
	}
	var start [pageHeader + 4]byte
	if f, err := os.Open(name); err == nil {
		_, _ = f.Read(start[:])
		f.Close()
	}
	const sqlite, lmdb, bbolt = "SQLite format 3\x00", "\xde\xc0\xef\xbe", "\xed\xda\x0c\xed"
	magic := string(start[pageHeader:])
	return string(start[:pageHeader]) == sqlite || magic == lmdb || magic == bbolt
}
