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
)

const (
	// copyUpListFile lies beside the directory of an unpacked layer, and is deleted with it.
	copyUpListFile = "copy-up"
	// maxCopyUps limits the files of a layer that are copied up, because overlayfs syncs each.
	maxCopyUps = 256
	// These limit the memory of a search.
	maxFoundNames, maxPathLength = 20_000, 512
)

// listCopyUps returns the names of each database and each file with hard links in an unpacked layer: databases first,
// and short paths before long ones. Only the layer's first mount searches it. A list that a crash has torn does not decode.
func listCopyUps(layer string) (files [][]string) {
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
	s := search{layer: layer, found: map[uint64]foundFile{}, names: map[bool]int{}}
	s.walk(".")
	var databases, linked [][]string
	for _, file := range slices.SortedFunc(maps.Values(s.found), compareByPath) {
		if file.isDatabase {
			databases = append(databases, file.names)
		} else if file.hasAllNames {
			linked = append(linked, file.names)
		}
	}
	files = slices.Concat(databases, linked)
	files = files[:min(len(files), maxCopyUps)]
	_ = gob.NewEncoder(io.NewOffsetWriter(list, 0)).Encode(files)
	return files
}

type foundFile struct {
	names                   []string
	isDatabase, hasAllNames bool
}

func compareByPath(a, b foundFile) int {
	return cmp.Or(cmp.Compare(len(a.names[0]), len(b.names[0])), cmp.Compare(a.names[0], b.names[0]))
}

// search collects the files of a layer, by their inode numbers. It skips what it cannot read.
type search struct {
	layer string
	found map[uint64]foundFile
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
			case len(name) > maxPathLength:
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
	file.isDatabase = file.isDatabase || isDatabase(filepath.Join(s.layer, name), st.Size)
	isOrdinary := !file.isDatabase && st.Nlink == 1
	if isOrdinary || s.names[file.isDatabase] == maxFoundNames {
		return
	}
	file.names = append(file.names, name)
	file.hasAllNames = len(file.names) == int(st.Nlink)
	s.found[st.Ino] = file
	s.names[file.isDatabase]++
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
