package share

import (
	"fmt"
	"path"
	"path/filepath"
	"strings"
)

// SandboxOnly makes mounts store these directories themselves, and excludes the ones in this
// folder. Each is a name, which matches at any depth, or a path relative to the folder. Call it
// before serving the folder.
func (f *Folder) SandboxOnly(dirs []string) error {
	if len(dirs) == 0 {
		return nil
	}
	for _, dir := range dirs {
		pattern := strings.TrimRight(filepath.ToSlash(dir), "/")
		cleaned := path.Clean(pattern)
		switch {
		case !filepath.IsLocal(dir) || cleaned == ".":
			return fmt.Errorf("%q is not a relative path inside the folder", dir)
		case strings.ContainsAny(pattern, "*?[\\\r\n") || strings.TrimSpace(cleaned) != cleaned:
			return fmt.Errorf("%q must not contain wildcards, backslashes or surrounding spaces", dir)
		case strings.Contains(pattern, "/"):
			pattern = path.Join("/", pattern)
		}
		f.sandboxOnly = append(f.sandboxOnly, pattern)
	}
	return f.Exclude(f.excludeLines)
}

// withSandboxOnly appends .gitignore lines for the sandbox-only directories. They come last, so that
// no negated pattern overrides them.
func (f *Folder) withSandboxOnly(lines string) string {
	for _, pattern := range f.sandboxOnly {
		if !path.IsAbs(pattern) {
			pattern = "**/" + pattern // a leading "#" or "!" would have another meaning
		}
		lines += "\n" + pattern
	}
	return lines
}
