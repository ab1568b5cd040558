package worktree

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/git-pkgs/gitignore"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// These limit the memory and the time that the rules of one tree take.
const (
	// maxRuleBytes and maxRuleLines are for all files of one kind that apply to a path.
	maxRuleBytes = 1 << 20
	maxRuleLines = 20_000
	// maxCallSteps limits one call of the matcher to seconds, and thus how long a walk outlasts its request. See ruleCost.
	maxCallSteps = 1 << 30
	// maxSteps limits all calls together. It allows for about a million paths with the rules of an ordinary project.
	maxSteps = 1 << 36
	// stepsPerByte is charged for reading and parsing a file.
	stepsPerByte = 256
)

var errCostlyRules = fmt.Errorf("%w for the .gitignore and .gitattributes files of the base, or their rules are too many or too complex: "+
	"include the ignored files, or export a tar", layer.ErrTooLarge)

// ruleFile is a file with ignore rules or attributes, and the chain of those with a lower precedence. nil is an empty
// chain.
type ruleFile struct {
	parent *ruleFile
	dir    string // to which its patterns are relative
	file   *view.Node
	digest pack.Digest // of the whole chain
}

// with returns the chain that has one more file, unless that is nil.
func (f *ruleFile) with(dir string, file *view.Node) *ruleFile {
	if file == nil {
		return f
	}
	parent := f.identity()
	content := file.Digest()
	return &ruleFile{f, dir, file, pack.Sum(slices.Concat(parent[:], content[:], []byte(dir)))}
}

// identity is equal for chains with the same rules.
func (f *ruleFile) identity() pack.Digest {
	if f == nil {
		return pack.Digest{}
	}
	return f.digest
}

// findRules adds the files of a directory to its chains.
func (t *Tree) findRules(ctx context.Context, d *directory) error {
	source := d.node
	if t.usesBase {
		source = d.base
	}
	if isTop := d.repository != nil && d.repository.top == d.path; isTop && !t.usesBase {
		exclude, err := t.infoFile(ctx, d.repository, "exclude")
		if err != nil {
			return err
		}
		d.ignores = d.ignores.with(d.path, exclude)
		if d.repository.attributes, err = t.infoFile(ctx, d.repository, "attributes"); err != nil {
			return err
		}
	}
	ignore, err := regularFile(ctx, source, ".gitignore")
	if err != nil {
		return err
	}
	attributes, err := regularFile(ctx, source, ".gitattributes")
	d.ignores = d.ignores.with(d.path, ignore)
	d.attributes = d.attributes.with(d.path, attributes)
	return err
}

// ruleCache holds the matchers of the last chain of each kind, and counts the steps of all.
type ruleCache struct {
	ignores, attributes compiledRules
	steps               int64
}

type compiledRules struct {
	chain pack.Digest
	// matchers has one for each attribute. That for ignore rules has the key "".
	matchers map[string]*gitignore.Matcher
	cost     ruleCost
}

// add adds lines in the syntax of a .gitignore. The matcher returns value as their source.
func (c *compiledRules) add(key, dir string, patterns []byte, value string) {
	if c.matchers[key] == nil {
		c.matchers[key] = gitignore.New("")
	}
	c.matchers[key].AddPatternsWithSource(patterns, dir, value)
}

// ruleText is the content of a ruleFile.
type ruleText struct {
	dir     string
	content []byte
}

// read returns the files of a chain by increasing precedence.
func (c *ruleCache) read(ctx context.Context, chain *ruleFile) (texts []ruleText, cost ruleCost, _ error) {
	var size, lines int64
	for f := chain; f != nil; f = f.parent {
		if f.file.Size > maxRuleBytes-size {
			return nil, cost, errCostlyRules
		}
		content, err := readFile(ctx, f.file)
		if err != nil {
			return nil, cost, err
		}
		size += f.file.Size + int64(len(f.dir))
		lines += 1 + int64(bytes.Count(content, []byte("\n")))
		cost = cost.plus(costOf(content))
		cost.literal += depthOf(f.dir) // the matcher compares each path with that directory
		texts = append(texts, ruleText{f.dir, content})
	}
	if lines > maxRuleLines {
		return nil, cost, errCostlyRules
	}
	slices.Reverse(texts)
	return texts, cost, c.spend(ctx, stepsPerByte*size+cost.toParse())
}

// spend returns an error unless the matcher may be called for that many steps.
func (c *ruleCache) spend(ctx context.Context, steps int64) error {
	c.steps += steps
	if steps > maxCallSteps || c.steps > maxSteps {
		return errCostlyRules
	}
	return context.Cause(ctx)
}

// excludes reports whether the rules of a chain ignore a path. The path of a directory ends with a slash.
func (c *ruleCache) excludes(ctx context.Context, chain *ruleFile, name string) (bool, error) {
	if chain == nil {
		return false, nil
	}
	if c.ignores.chain != chain.digest {
		texts, cost, err := c.read(ctx, chain)
		if err != nil {
			return false, err
		}
		c.ignores = compiledRules{chain.digest, map[string]*gitignore.Matcher{}, cost}
		for _, text := range texts {
			c.ignores.add("", text.dir, text.content, "")
		}
	}
	if err := c.spend(ctx, c.ignores.cost.toMatch(name)); err != nil {
		return false, err
	}
	return c.ignores.matchers[""].Match(name), nil
}
