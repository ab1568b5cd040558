package share

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// pathResolver turns paths on the user's computer into .gitignore patterns for one folder.
type pathResolver struct {
	folder string // absolute
	info   fs.FileInfo
}

func newPathResolver(folder string) (r pathResolver, err error) {
	if r.folder, err = filepath.Abs(folder); err != nil {
		return r, fmt.Errorf("finding the folder: %w", err)
	}
	r.info, err = os.Stat(r.folder)
	return r, err
}

// patterns returns the patterns that a slash-separated text may mean, the most likely one first.
func (r pathResolver) patterns(text string) ([]string, error) {
	if text == "~" || strings.HasPrefix(text, "~/") {
		home, err := os.UserHomeDir()
		if err != nil {
			return nil, fmt.Errorf("expanding ~: %w", err)
		}
		text = filepath.ToSlash(home) + text[1:]
		if r.anchor(text) == "" {
			return nil, errors.New("the path is outside the folder")
		}
	}
	patterns := slices.DeleteFunc(r.candidates(text), func(pattern string) bool { return pattern == "" })
	switch {
	case len(patterns) == 0:
		return nil, errors.New("the path is outside the folder")
	case patterns[0] == "/":
		return nil, errors.New("the path is the whole folder")
	}
	patterns = slices.DeleteFunc(patterns, func(pattern string) bool { return pattern == "/" })
	if !strings.HasSuffix(text, "/") {
		return patterns, nil
	}
	for i, pattern := range patterns {
		// A final slash restricts a pattern to directories, but shells also complete the name of a symlink with one.
		isOnlyWildcards := strings.Trim(path.Base(pattern), "*") == ""
		if isOnlyWildcards || r.isDir(pattern) {
			patterns[i] += "/"
		}
	}
	return patterns, nil
}

// candidates returns a pattern, without a final slash, for each directory that a text may be relative to. A candidate
// outside the folder is "".
func (r pathResolver) candidates(text string) []string {
	cleaned := path.Clean(text)
	isName := !strings.Contains(strings.TrimRight(text, "/"), "/") && cleaned != "." && cleaned != ".."
	if isName && cleaned != "/" {
		return []string{cleaned}
	}
	inFolder := r.anchor(filepath.Join(r.folder, cleaned))
	if path.IsAbs(cleaned) || filepath.IsAbs(cleaned) { // in a .gitignore file, "/" is the folder
		return []string{r.anchor(cleaned), cleaned, inFolder}
	}
	var asPattern, fromParent, fromWorkdir string
	if !strings.HasPrefix(cleaned+"/", "../") {
		asPattern = path.Join("/", cleaned)
	}
	if name := filepath.Base(r.folder); strings.HasPrefix(cleaned, name+"/") && !r.isDir(name) {
		fromParent = strings.TrimPrefix(cleaned, name)
	}
	if absolute, err := filepath.Abs(cleaned); err == nil { // as the shell completes it
		fromWorkdir = r.anchor(absolute)
	}
	return []string{asPattern, inFolder, fromParent, fromWorkdir}
}

// escaped matches a character that a shell or a pattern escapes, as in a path that was dragged into a terminal.
var escaped = regexp.MustCompile(`\\([^/])`)

// anchor returns an absolute path as a pattern that starts with "/", or "" if the path is outside the folder. It follows
// the symlinks among the path's directories, because the sandbox can open a file without them.
func (r pathResolver) anchor(absolute string) string {
	dir := path.Clean(filepath.ToSlash(absolute))
	var rest string
	for isResolved := false; ; {
		local := filepath.FromSlash(escaped.ReplaceAllString(dir, "$1"))
		// The last name is not looked up unless it may be the folder's, because it may be a hung mount.
		if rest != "" || foldCase(filepath.Base(local)) == foldCase(filepath.Base(r.folder)) {
			if target, err := filepath.EvalSymlinks(local); err == nil && !isResolved {
				dir, local, isResolved = filepath.ToSlash(target), target, true
			}
			if info, err := os.Stat(local); err == nil && os.SameFile(info, r.info) {
				return path.Join("/", rest)
			}
		}
		parent := path.Dir(dir)
		if parent == dir {
			return ""
		}
		dir, rest = parent, path.Join(path.Base(dir), rest)
	}
}

// isDir reports whether a path in the folder is a directory. It reads only the parent, because the directory may be a
// hung mount.
func (r pathResolver) isDir(local string) bool {
	entries, _ := os.ReadDir(filepath.Join(r.folder, path.Dir(local)))
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == path.Base(local) && e.IsDir() })
}

// isBesideFolder reports whether a pattern looks like an absolute path that was meant to be in the folder. For the
// folder /home/ada/thesis, those are /home/ada/tesis/.env, and /mnt/datalayer/thesis/.env as the sandbox sees it.
func (r pathResolver) isBesideFolder(pattern string) bool {
	names := strings.Split(strings.TrimSuffix(pattern, "/"), "/")
	if len(names) <= 3 || names[0] != "" {
		return false
	}
	containsFolderName := slices.Contains(names[2:len(names)-1], filepath.Base(r.folder))
	return containsFolderName || strings.HasPrefix(filepath.ToSlash(r.folder), "/"+names[1]+"/")
}
