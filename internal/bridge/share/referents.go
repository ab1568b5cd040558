package share

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// referentTTL is how long a new reference may go unnoticed. Only the user can add one.
	referentTTL = time.Second
	// maxSymlinks is the length of the longest chain of symlinks that any platform follows.
	maxSymlinks = 63
	// symlinkDepth is how many levels below a protected name are searched for symlinks.
	symlinkDepth = 2
)

// referentCache holds the referents of recently used directories. A referent is a file in the
// folder that a protected file leads to, as a symlink or through Git's configuration. It is
// protected too.
type referentCache struct {
	// mu guards byDir, which is cleared when it has expired.
	mu      sync.Mutex
	expires time.Time
	byDir   map[string][][]string
}

// clear empties the cache, whose paths are wrong after a directory was renamed.
func (c *referentCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.byDir)
}

// referentsOf returns the folded paths of the referents of the protected files in a directory.
func (f *Folder) referentsOf(dir string) ([][]string, error) {
	c := &f.referents
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().After(c.expires) {
		c.expires = time.Now().Add(referentTTL)
		c.byDir = map[string][][]string{}
	}
	if referents, ok := c.byDir[dir]; ok {
		return referents, nil
	}
	referents, err := f.scanReferents(dir)
	if err != nil {
		return nil, err
	}
	c.byDir[dir] = referents
	return referents, nil
}

func (f *Folder) scanReferents(dir string) ([][]string, error) {
	top, err := f.absolutePath()
	if err != nil {
		return nil, err
	}
	// Fail if a mount has used chmod to hide the directory's content.
	if _, err := f.root.Lstat(filepath.Join(dir, ".git")); err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	file, err := f.root.Open(dir)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	scan := referentScan{top: foldPath(top), configs: map[string]bool{}}
	at := filepath.Join(top, dir)
	if f.isGitDir(dir) && filepath.Base(at) != ".git" {
		scan.gitDir(at, at)
	}
	isPackage := slices.ContainsFunc(foldPath(dir), func(name string) bool { return matchesAny(packageDirs, name) })
	for name, err := range dirNames(file) {
		if err != nil {
			return nil, err
		}
		folded := foldCase(name)
		switch {
		case folded == ".git":
			scan.gitDir(filepath.Join(at, name), at)
		case !isPackage && matchesAny(protectedNames, folded):
			scan.protect(at, name, symlinkDepth)
		case !isPackage && matchesAny(settingsDirs, folded):
			for entry := range f.namesIn(filepath.Join(dir, name)) {
				setting := filepath.Join(name, entry)
				if (protection{}).covers(foldPath(setting)) {
					scan.protect(at, setting, symlinkDepth)
				}
			}
		}
	}
	return scan.found, nil
}

// absolutePath returns the folder's path without symlinks. Only Linux can find a folder that was
// moved.
func (f *Folder) absolutePath() (string, error) {
	dir, err := f.root.Open(".")
	if err != nil {
		return "", err
	}
	defer dir.Close()
	if top, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", dir.Fd())); err == nil {
		return top, nil
	}
	top, err := filepath.Abs(f.root.Name())
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(top)
}

// referentScan collects referents. It uses absolute paths, because a reference may leave the folder
// and enter it again. Nothing that it reads is sent to a mount.
type referentScan struct {
	top     []string        // the folded path of the folder
	configs map[string]bool // the configuration files that have been read, which may include each other
	found   [][]string      // folded paths, relative to the folder
}

// add records a referent, unless it is outside the folder.
func (s *referentScan) add(at string) {
	if names := foldPath(at); hasPrefix(names, s.top) {
		s.found = append(s.found, names[len(s.top):])
	}
}

// follow resolves a path relative to dir, and adds each symlink on the way. The result need not
// exist.
func (s *referentScan) follow(dir, to string) string {
	const separator = string(filepath.Separator)
	rest := []string{filepath.FromSlash(to)} // a stack of the paths that are still to be resolved
	for links := 0; len(rest) > 0 && links <= maxSymlinks; {
		next := rest[len(rest)-1]
		rest = rest[:len(rest)-1]
		if filepath.IsAbs(next) {
			volume := filepath.VolumeName(next)
			dir = volume + separator
			next = next[len(volume):]
		}
		name, more, _ := strings.Cut(strings.TrimLeft(next, separator), separator)
		more = strings.TrimLeft(more, separator)
		if more != "" {
			rest = append(rest, more)
		}
		at := filepath.Join(dir, name)
		if target, err := os.Readlink(at); err == nil {
			s.add(at)
			rest = append(rest, target)
			links++
		} else {
			dir = at
		}
	}
	return dir
}

// protect adds the file that a path leads to, and the targets of symlinks up to depth levels below
// it. It returns the resolved path.
func (s *referentScan) protect(dir, to string, depth int) string {
	at := s.follow(dir, to)
	s.add(at)
	s.protectEntries(at, depth)
	return at
}

func (s *referentScan) protectEntries(dir string, depth int) {
	if depth == 0 {
		return
	}
	entries, _ := os.ReadDir(dir) // most are not directories
	for _, entry := range entries {
		name := entry.Name()
		at := filepath.Join(dir, name)
		resolved := s.follow(dir, name)
		if resolved == at { // it is not a symlink
			s.protectEntries(at, depth-1)
		} else {
			s.protect(dir, name, depth-1)
		}
	}
}

// gitDir adds the referents of a Git directory, or of the one that a .git file names.
func (s *referentScan) gitDir(at, workTree string) {
	at = s.follow(filepath.Dir(at), filepath.Base(at))
	if to, isGitFile := strings.CutPrefix(readText(at), "gitdir: "); isGitFile {
		s.add(at)
		at = s.follow(workTree, to)
	}
	s.config(at, "config.worktree", workTree)
	at = s.follow(at, readText(filepath.Join(at, "commondir")))
	s.config(at, "config", workTree)
	s.protect(at, "hooks", 1)
}

// pathSetting matches core.hooksPath, core.fsmonitor, and the path of include and includeIf. It
// ignores sections: any other setting with such a name is the path of a program.
var pathSetting = regexp.MustCompile(`(?im)^\s*(?:\[.*\]\s*)?(hookspath|fsmonitor|path)[ \t]*=((?:"[^"\n]*"|[^"#;\n])*)`)

// config adds a Git configuration file, and the files that it names.
func (s *referentScan) config(dir, file, workTree string) {
	at := s.protect(dir, file, 0)
	if s.configs[at] {
		return
	}
	s.configs[at] = true
	for _, setting := range pathSetting.FindAllStringSubmatch(readText(at), -1) {
		value := strings.NewReplacer(`\\`, `\`, `"`, "").Replace(strings.TrimSpace(setting[2]))
		if home, err := os.UserHomeDir(); err == nil && strings.HasPrefix(value, "~/") {
			value = home + value[1:]
		}
		switch {
		case value == "" || value == "true" || value == "false": // not a path
		case strings.EqualFold(setting[1], "path"):
			includingDir := s.follow(dir, filepath.Dir(file))
			s.config(includingDir, value, workTree)
		default:
			s.protect(workTree, value, 1)
		}
	}
}

// readText returns the trimmed content of a small regular file, or "" if it cannot be read.
func readText(at string) string {
	info, err := os.Stat(at)
	if err != nil || !info.Mode().IsRegular() || info.Size() > maxGitFileSize {
		return ""
	}
	text, _ := os.ReadFile(at) // if this fails, Git cannot read it either
	return strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff"))
}
