package exports

import (
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/diff"
)

// summarize adds the summary of a diff, a patch or an archive to the result.
func (r *read) summarize(summary diff.Summary) {
	for _, name := range summary.LeftOut.First {
		r.result.IgnoredPaths = append(r.result.IgnoredPaths, []byte(name))
	}
	problems := summary.Problems
	if summary.Missing.Count > 0 {
		problems = append(problems, "the patch omits "+quotePaths(summary.Missing))
	}
	if len(problems) > 0 {
		r.result.Incomplete = strings.Join(problems, "; ")
		r.warnf("%s", r.result.Incomplete)
	}
	if listed := len(summary.LeftOut.First); listed < summary.LeftOut.Count {
		r.warnf("only %d of the %d ignored paths are listed", listed, summary.LeftOut.Count)
	}
	if summary.Upstream == "" {
		return
	}
	r.result.Upstream = fmt.Sprintf("the changes in %.200q may include upstream's, from a Git command such as pull, merge or submodule update", summary.Upstream)
	r.warnf("%s: for a patch that applies upstream, call a sandbox's patch_against() in Python, as docs/guides/use-git.md shows", r.result.Upstream)
}

// quotePaths lists the first paths, which a sandbox has chosen, for a message.
func quotePaths(paths diff.Paths) string {
	const maxQuoted = 20
	var quoted []string
	for _, name := range paths.First[:min(len(paths.First), maxQuoted)] {
		quoted = append(quoted, fmt.Sprintf("%.200q", name))
	}
	if more := paths.Count - len(quoted); more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(quoted, ", "), more)
	}
	return strings.Join(quoted, ", ")
}
