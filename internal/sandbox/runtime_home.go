package sandbox

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

// prepareHome returns the $HOME of a command, or "" to leave it as the container has it.
func (c runtimeCommand) prepareHome(as account, status statusfile.Status) (string, error) {
	home := os.Getenv("HOME")
	isMounted := isInTargets(home, c.volume, status.Mounted)
	kept := filepath.Join(c.volume, status.Home)
	switch {
	case !strings.HasPrefix(home, c.volume+"/"), isMounted && home != kept:
		return "", nil
	case status.Home == "":
		return c.scratchDirOf(as, "home")
	}
	// Caches would fill the workspace, and be saved. A link reaches the programs that ignore $XDG_CACHE_HOME too.
	for _, name := range []string{".cache", ".npm"} {
		cache, err := c.scratchDirOf(as, "home"+name)
		if err != nil {
			return "", err
		}
		_ = os.Symlink(cache, filepath.Join(kept, name)) // it usually exists, and a full workspace must not stop commands
	}
	return kept, nil
}

func (c runtimeCommand) scratchDirOf(as account, name string) (string, error) {
	dir, err := c.scratchDir(name)
	if err == nil && as.Uid != os.Getuid() {
		err = os.Chown(dir, as.Uid, as.Gid)
	}
	return dir, err
}
