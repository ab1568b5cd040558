package worktree

import (
	"context"
	"maps"
	"strconv"
	"strings"

	"github.com/git-pkgs/gitignore"
	"github.com/go-git/go-git/v5/plumbing/format/gitattributes"

	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// attributes holds those of a path that change its content. See gitattributes(5). A missing one is unspecified.
type attributes map[string]string

// The values of attributes that are set or unset. No other value has a space.
const (
	set   = " set"
	unset = " unset"
)

func changesContent(attribute string) bool {
	switch attribute {
	case "text", "crlf", "eol", "filter", "ident", "working-tree-encoding":
		return true
	}
	return false
}

// conversion is how Git changes the content of a file that it adds. The zero value changes nothing.
type conversion struct {
	// isFiltered is set if more than the line endings change. filter is the name of the program that does it, or "".
	isFiltered    bool
	filter        string
	normalization normalization
}

func (t *Tree) conversionOf(ctx context.Context, file *view.Node) (conversion, error) {
	return withFallback(ctx, t, func() (conversion, error) {
		dir, err := t.directory(ctx, parentOf(file.Path))
		if err != nil {
			return conversion{}, err
		}
		a, err := t.attributesOf(ctx, dir.allAttributes(), file.Path)
		return conversion{a.isFiltered(), a.value("filter"), a.normalization(dir.repository != nil && dir.repository.autoCRLF)}, err
	})
}

func (t *Tree) attributesOf(ctx context.Context, chain *ruleFile, name string) (attributes, error) {
	if chain == nil {
		return nil, nil
	}
	compiled := &t.rules.attributes
	if compiled.chain != chain.digest {
		texts, cost, err := t.rules.read(ctx, chain)
		if err != nil {
			return nil, err
		}
		*compiled = compiledRules{chain.digest, map[string]*gitignore.Matcher{}, cost}
		compileAttributes(compiled, texts)
	}
	found := attributes{}
	for attribute, matcher := range compiled.matchers {
		if err := t.rules.spend(ctx, compiled.cost.toMatch(name)); err != nil {
			return nil, err
		}
		found[attribute] = matcher.MatchDetail(name).Source
	}
	return found, nil
}

// compileAttributes builds a matcher for each attribute. The patterns are those of a .gitignore, so this uses that
// matcher. The one of go-git gives earlier lines precedence over later ones, and its wildcards differ from Git's.
func compileAttributes(compiled *compiledRules, texts []ruleText) {
	macros := map[string]attributes{"binary": {"text": unset}}
	for _, text := range texts {
		for line := range strings.Lines(strings.TrimPrefix(string(text.content), "\ufeff")) {
			rule, isValid := parseAttributesLine(line)
			if !isValid {
				continue
			}
			values := expand(rule.Attributes, macros)
			if isMacro := rule.Pattern == nil; isMacro {
				macros[rule.Name] = values
				continue
			}
			for attribute, value := range values {
				compiled.add(attribute, text.dir, []byte(rule.Name), value)
			}
		}
	}
	for attribute := range compiled.matchers { // a pattern that matches a directory does not apply to its files
		compiled.add(attribute, "", []byte("!*/"), "")
	}
}

// parseAttributesLine rejects comments, and the lines that Git skips with a warning.
func parseAttributesLine(line string) (_ gitattributes.MatchAttribute, isValid bool) {
	const maxLineBytes = 2048
	line = strings.TrimSpace(line)
	if len(line) >= maxLineBytes || strings.HasPrefix(line, `""`) { // the library panics for the latter
		return gitattributes.MatchAttribute{}, false
	}
	rule, err := gitattributes.ParseAttributesLine(line, nil, true)
	if err == nil && strings.HasPrefix(line, `"`) {
		rule.Name, err = strconv.Unquote(`"` + rule.Name + `"`)
	}
	return rule, err == nil && rule.Name != "" && rule.Name[0] != '!' && !strings.Contains(rule.Name, "\n")
}

// expand returns the values of the attributes of one line that change content.
func expand(line []gitattributes.Attribute, macros map[string]attributes) attributes {
	values := attributes{}
	for _, attribute := range line {
		value := attribute.Value()
		switch {
		case attribute.IsSet():
			value = set
			maps.Copy(values, macros[attribute.Name()])
		case attribute.IsUnset():
			value = unset
		}
		if changesContent(attribute.Name()) {
			values[attribute.Name()] = value
		}
	}
	return values
}

// value returns what was assigned to an attribute with "=", or "".
func (a attributes) value(attribute string) string {
	if a[attribute] == set || a[attribute] == unset {
		return ""
	}
	return a[attribute]
}

// isFiltered reports whether Git changes the content in another way than by its line endings.
func (a attributes) isFiltered() bool {
	encoding := strings.ToUpper(a.value("working-tree-encoding"))
	isReencoded := encoding != "" && encoding != "UTF-8" && encoding != "UTF8"
	return isReencoded || a.value("filter") != "" || a["ident"] == set
}

// normalization says when Git replaces CRLF by LF.
type normalization int

const (
	never normalization = iota
	always
	// ifText spares binary files, and those that the index has with CRLF.
	ifText
)

// normalization follows convert_attrs in Git's convert.c.
func (a attributes) normalization(autoCRLF bool) normalization {
	for _, attribute := range []string{"text", "crlf"} {
		switch a[attribute] {
		case set, "input":
			return always
		case unset:
			return never
		case "auto":
			return ifText
		}
	}
	switch {
	case a["eol"] == "lf" || a["eol"] == "crlf":
		return always
	case autoCRLF:
		return ifText
	}
	return never
}
