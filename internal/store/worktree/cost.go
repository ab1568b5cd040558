package worktree

import (
	"bytes"
	"strings"
)

// ruleCost bounds the steps in which package gitignore matches a path with some rules. That package backtracks, matches
// each parent of the path again, and cannot be cancelled, so a Tree computes this bound before each call.
//
// Each field is the sum of the weights of some patterns. A weight is the steps for one pass over the pattern.
type ruleCost struct {
	// literal is for patterns without a star, which take one pass for each name in the path.
	literal int64
	// name is for patterns with a star that match one name. They take one pass for each byte of the path.
	name int64
	// path is for patterns with a star that match several names. They take that many passes again for each parent.
	path int64
}

// costOf returns the cost of a .gitignore file.
func costOf(content []byte) (c ruleCost) {
	for line := range bytes.Lines(content) {
		// At each opening bracket, the matcher may search the rest of the line for the closing one.
		weight := int64(len(line)) * int64(1+bytes.Count(line, []byte("[")))
		names := bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("/"))
		switch {
		case line[0] == '#':
		case !bytes.Contains(line, []byte("*")):
			c.literal += weight
		case !bytes.Contains(names, []byte("/")):
			c.name += weight
		default:
			c.path += weight
		}
	}
	return c
}

func (c ruleCost) plus(other ruleCost) ruleCost {
	return ruleCost{c.literal + other.literal, c.name + other.name, c.path + other.path}
}

// toParse returns the steps for adding the rules to a matcher.
func (c ruleCost) toParse() int64 { return c.literal + c.name + c.path }

// toMatch returns the steps for matching a path.
func (c ruleCost) toMatch(path string) int64 {
	length := int64(len(path))
	depth := depthOf(path)
	return c.literal*depth + c.name*length + c.path*length*depth
}

func depthOf(path string) int64 { return int64(1 + strings.Count(path, "/")) }
