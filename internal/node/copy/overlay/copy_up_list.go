package overlay

import (
	"bytes"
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
	"github.com/datalayer/node-mounts/internal/node/cache"
)

const (
	// copyUpListFile is among the notes of an unpacked layer.
	copyUpListFile = "copy-up"
	// maxListed is more than the files that are copied up, so that a warning can name the rest.
	maxListed = 2 * maxCopyUps
	// maxSearchedBases limits the results of searchBase that the agent remembers.
	maxSearchedBases = 64
	// These entries mark a directory that is not searched.
	cacheTag, condaMark = "CACHEDIR.TAG", "conda-meta"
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
	_ = os.Mkdir(cache.NotesOf(layer), 0o700) // the layer of a snapshot has no notes yet
	// On a full disk, list is nil and its methods fail, so that each mount searches.
	list, _ := os.OpenFile(filepath.Join(cache.NotesOf(layer), copyUpListFile), os.O_RDWR|os.O_CREATE, 0o600)
	defer list.Close()
	_ = unix.Flock(int(list.Fd()), unix.LOCK_EX) // concurrent forks wait for one search
	if gob.NewDecoder(list).Decode(&files) == nil {
		return files
	}
	files = searchLayer(layer, nil)
	_ = gob.NewEncoder(io.NewOffsetWriter(list, 0)).Encode(files)
	return files
}

// UpdateCopyUps brings the list of an updated layer up to date. changed has the paths that the update has touched, and
// isComplete is false if it lacks some. The caller must make the notes durable afterwards, so that the old list cannot return.
func UpdateCopyUps(layer string, changed []string, isComplete bool) error {
	name := filepath.Join(cache.NotesOf(layer), copyUpListFile)
	content, _ := os.ReadFile(name) // without a list, the next mount searches
	if err := ignoreMissing(os.Remove(name)); err != nil {
		return err
	}
	var files []inheritedFile
	hasList := gob.NewDecoder(bytes.NewReader(content)).Decode(&files) == nil
	if !hasList || !isComplete || len(files) == maxListed {
		return nil
	}
	s := newSearch(layer, nil)
	if slices.ContainsFunc(changed, s.affectsOtherFiles) {
		return nil
	}
	names := slices.Clone(changed)
	for _, file := range files {
		names = append(names, file.Names...)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if st, isFound := s.statIfSearched(name); isFound {
			s.add(name, st)
		}
	}
	var list bytes.Buffer
	_ = gob.NewEncoder(&list).Encode(s.result())
	_ = os.WriteFile(name, list.Bytes(), 0o600) // a torn list does not decode
	return nil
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

// searchLayer returns databases first, and short paths before long ones.
func searchLayer(layer string, skipped []string) []inheritedFile {
	s := newSearch(layer, skipped)
	s.walk(".")
	return s.result()
}

func (s *search) result() []inheritedFile {
	files := slices.SortedFunc(maps.Values(s.found), func(a, b inheritedFile) int {
		return cmp.Or(compareByKind(a, b), cmp.Compare(len(a.Names[0]), len(b.Names[0])), cmp.Compare(a.Names[0], b.Names[0]))
	})
	files = slices.DeleteFunc(files, func(f inheritedFile) bool { return !f.IsDatabase && !f.hasAllNames })
	return slices.Clone(files[:min(len(files), maxListed)])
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

func newSearch(layer string, skipped []string) *search {
	return &search{layer: layer, skipped: skipped, found: map[uint64]inheritedFile{}, names: map[bool]int{}}
}

// statIfSearched finds a regular file only if walk would. It therefore follows no symlink.
func (s *search) statIfSearched(name string) (_ *syscall.Stat_t, isFound bool) {
	var st syscall.Stat_t
	hasType := func(name string, mode uint32) bool {
		return syscall.Lstat(filepath.Join(s.layer, name), &st) == nil && st.Mode&syscall.S_IFMT == mode
	}
	for i, c := range name {
		if c != '/' {
			continue
		}
		if dir := name[:i]; !hasType(dir, syscall.S_IFDIR) || isPackagesOrCache(filepath.Join(s.layer, dir)) {
			return nil, false
		}
	}
	return &st, len(name) <= maxPathLength && hasType(name, syscall.S_IFREG)
}

// affectsOtherFiles reports whether a changed path can put files on the list that have not changed themselves.
func (s *search) affectsOtherFiles(name string) bool {
	st, isFound := s.statIfSearched(name)
	isLinked := isFound && st.Nlink > 1
	return isLinked || slices.Contains([]string{cacheTag, condaMark}, path.Base(name))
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
	return isPackages || has(cacheTag) || has(condaMark)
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
