package diff

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"path"
	"strings"

	"github.com/git-pkgs/gitignore"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// Filter selects the changes of a result.
type Filter int

const (
	// WithoutIgnored leaves out every .git, and what the .gitignore files of the Git base ignore, but no other file of
	// that base. The sandbox could hide its work with its own .gitignore files, so they have no effect. Without a
	// stored Git base, it leaves out only .git.
	WithoutIgnored Filter = iota
	// Everything leaves out nothing.
	Everything
)

// cause is why the filter leaves a path out.
type cause int

const (
	notLeftOut cause = iota
	inGit
	ignored
)

func (s *Summary) count(why cause) {
	if why == inGit {
		s.Git++
	} else {
		s.Ignored++
	}
}

// A user chooses the base, so these limit the memory and the time that its .gitignore files take in one walk.
const (
	maxRuleBytes = 1 << 20
	maxRuleLines = 20_000
	// maxCallSteps limits one call of the matcher to seconds, and thus how long a walk outlasts its request. See ruleCost.
	maxCallSteps = 1 << 30
	// maxSteps limits all calls together. It allows for about a million paths with the rules of an ordinary project.
	maxSteps = 1 << 36
)

// rules is a Filter for one base. It reads a .gitignore when a walk first enters its directory.
type rules struct {
	filter  Filter
	root    scope
	matcher *gitignore.Matcher
	// loaded holds the cost of each .gitignore in matcher, by the path of its directory.
	loaded map[string]ruleCost
	// selection is the cost of comparing a path with all those directories, to find the rules that apply.
	selection           ruleCost
	bytes, lines, steps int64
}

// scope is what the rules know about the path of a directory.
type scope struct {
	cause cause
	// top is the topmost directory of the path that is left out, with a trailing slash, or "".
	top  string
	base *view.Node // the directory of the base with this path, or nil
	// cost is that of the .gitignore files that apply in it.
	cost ruleCost
}

func newRules(ctx context.Context, base *view.View, f Filter) (*rules, error) {
	r := &rules{filter: f, matcher: gitignore.New(""), loaded: map[string]ruleCost{}}
	if f == Everything {
		return r, nil
	}
	r.root.base = base.Root()
	return r, r.load(ctx, &r.root)
}

// load adds the rules of the base's .gitignore in a directory. Like Git, it does not follow a symlink of that name.
func (r *rules) load(ctx context.Context, s *scope) error {
	if cost, isLoaded := r.loaded[s.base.Path]; isLoaded {
		s.cost = s.cost.plus(cost)
		return nil
	}
	file, err := s.base.Child(ctx, ".gitignore")
	if file == nil || !file.Mode.IsRegular() || !file.IsReadable() {
		return err
	}
	if file.Size > maxRuleBytes-r.bytes {
		return errTooManyRules()
	}
	var content bytes.Buffer
	if err := file.Stream(ctx, &content); err != nil {
		return err
	}
	r.bytes += file.Size + int64(len(s.base.Path))
	r.lines += 1 + int64(bytes.Count(content.Bytes(), []byte("\n")))
	if r.lines > maxRuleLines {
		return errTooManyRules()
	}
	cost := costOf(content.Bytes())
	if err := r.spend(ctx, cost.toParse()); err != nil {
		return err
	}
	r.matcher.AddPatterns(content.Bytes(), s.base.Path)
	r.loaded[s.base.Path] = cost
	r.selection.literal += depthOf(s.base.Path)
	s.cost = s.cost.plus(cost)
	return nil
}

// spend returns an error unless the matcher may be called for that many steps.
func (r *rules) spend(ctx context.Context, steps int64) error {
	r.steps += steps
	if steps > maxCallSteps || r.steps > maxSteps {
		return errTooManyRules()
	}
	return context.Cause(ctx)
}

func errTooManyRules() error {
	return fmt.Errorf("%w for the base's .gitignore files, or their rules are too many or too complex: include the ignored files", layer.ErrTooLarge)
}

// judge returns what the rules say about a path in the directory s. The path of a directory ends with a slash.
func (r *rules) judge(ctx context.Context, s scope, entry string) (cause, error) {
	switch {
	case r.filter == Everything:
		return notLeftOut, nil
	case path.Base(entry) == ".git":
		return inGit, nil
	case s.cause != notLeftOut: // no rule includes a file again if its directory is ignored
		return s.cause, nil
	}
	if err := r.spend(ctx, s.cost.plus(r.selection).toMatch(entry)); err != nil {
		return notLeftOut, err
	}
	if r.matcher.Match(entry) {
		return ignored, nil
	}
	return notLeftOut, nil
}

// enter returns the scope of a subdirectory of parent.
func (r *rules) enter(ctx context.Context, parent scope, dir string) (s scope, err error) {
	s.cost = parent.cost
	s.cause, err = r.judge(ctx, parent, dir+"/")
	if s.cause != notLeftOut {
		s.top = cmp.Or(parent.top, dir+"/")
	}
	if err != nil || parent.base == nil || s.cause == inGit {
		return s, err
	}
	inBase, err := parent.base.Child(ctx, path.Base(dir))
	if !inBase.IsDir() {
		return s, err
	}
	s.base = inBase
	if s.cause == notLeftOut {
		err = r.load(ctx, &s)
	}
	return s, err
}

// scopeOf returns the scope of any directory.
func (r *rules) scopeOf(ctx context.Context, dir string) (s scope, err error) {
	s = r.root
	entered := ""
	for name := range strings.SplitSeq(dir, "/") {
		entered = path.Join(entered, name)
		s, err = r.enter(ctx, s, entered)
		if err != nil {
			return s, err
		}
	}
	return s, nil
}

// judgeFile returns why the filter leaves out a file of dir.
func (r *rules) judgeFile(ctx context.Context, dir directory, file string) (cause, error) {
	why, err := r.judge(ctx, dir.scope, file)
	if why != ignored || err != nil {
		return why, err
	}
	for _, base := range dir.baseDirs() {
		inBase, err := base.Child(ctx, path.Base(file))
		isFileOfBase := inBase != nil && !inBase.IsDir()
		if isFileOfBase || err != nil {
			return notLeftOut, err
		}
	}
	return ignored, nil
}

// baseDirs returns the directories of the base whose files d may have: the one with its path, and those that were
// renamed to it. Without the latter, a patch would delete an ignored file of the base, and not add it again.
func (d directory) baseDirs() (dirs []*view.Node) {
	if d.scope.base != nil {
		dirs = append(dirs, d.scope.base)
	}
	for _, n := range d.nodes() {
		if base := n.InBase(); base != nil && base.Path != d.path {
			dirs = append(dirs, base)
		}
	}
	return dirs
}

// isShown reports whether the filter keeps a change of the directory itself.
func (d directory) isShown() bool {
	mayHaveFilesOfBase := d.scope.cause == ignored && len(d.baseDirs()) > 0
	return d.scope.cause == notLeftOut || mayHaveFilesOfBase
}
