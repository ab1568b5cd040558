package share

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// Exclusion is a .gitignore pattern or a path, as a user has typed or saved it.
type Exclusion struct {
	Text string
	// Source says where the text is from, in errors.
	Source string
	// InFile makes a text that starts with "#" a comment.
	InFile bool
}

// Hide hides from mounts what the exclusions name. A text such as "./.env" or `config\keys` hides what each of its
// readings matches, because hiding too much does less harm than hiding too little. Hide returns an error for an
// exclusion that would not hide what it is meant to. Call it before serving the folder.
func (f *Folder) Hide(exclusions []Exclusion) error {
	paths, err := newPathResolver(f.root.Name())
	if err != nil {
		return err
	}
	var lines []string
	readings := make([][]string, len(exclusions))
	for i, e := range exclusions {
		if readings[i], err = e.readings(paths); err != nil {
			return fmt.Errorf("%s: %#q: %w", e.Source, e.Text, err)
		}
		// Each lookup tries every line, and most readings are equal.
		lines = append(lines, slices.Compact(slices.Sorted(slices.Values(readings[i])))...)
		if literal := literalPattern(e.Text); literal != e.Text && checkPattern(literal) == nil {
			lines = append(lines, literal)
		}
	}
	if err := f.Exclude(strings.Join(lines, "\n")); err != nil {
		return err
	}
	for i, e := range exclusions {
		if mistake := f.findMistake(readings[i], paths); mistake != "" {
			return fmt.Errorf("%s: %#q matches no file, and %s", e.Source, e.Text, mistake)
		}
	}
	return nil
}

// readings returns the .gitignore lines that an exclusion may mean, or none for a comment.
func (e Exclusion) readings(paths pathResolver) ([]string, error) {
	text := unwrap(e.Text)
	isBlankOrComment := text == "" || text[0] == '#'
	switch {
	case e.InFile && isBlankOrComment:
		return nil, nil
	case text == "":
		return nil, errors.New("the pattern is empty")
	case text[0] == '!': // A negation exposes files, so it has only one reading.
		negation := strings.Replace(text, "!./", "!/", 1)
		return []string{negation}, checkPattern(negation)
	}
	spellings := []string{text}
	if slashed := strings.ReplaceAll(text, `\`, "/"); separator.MatchString(text) && checkPattern(slashed) == nil {
		spellings = []string{slashed, text}
	}
	var lines []string
	for _, spelling := range spellings {
		patterns, err := paths.patterns(spelling)
		if err != nil && spelling == spellings[0] {
			return nil, err
		}
		for _, pattern := range patterns {
			lines = append(lines, pattern, literalPattern(pattern))
		}
	}
	if err := checkPattern(lines[0]); err != nil {
		return nil, err
	}
	lines = append(lines, e.Text) // the quotes or spaces may be part of the name
	return slices.DeleteFunc(lines, func(line string) bool { return checkPattern(line) != nil }), nil
}

// separator matches a backslash that is more likely a path separator of Windows than an escape.
var separator = regexp.MustCompile(`^[.~]\\|\\$|.\\[^ ,]`)

// unwrap removes the spaces, invisible characters and quotes around a text. cmd.exe passes single quotes on, and
// Explorer's "Copy as path" adds double ones.
func unwrap(text string) string {
	return strings.TrimFunc(text, func(r rune) bool {
		return unicode.IsSpace(r) || r == '`' || unicode.In(r, unicode.Cf, unicode.Quotation_Mark)
	})
}

// specialCharacter matches what a pattern must escape to match itself.
var specialCharacter = regexp.MustCompile(`[\\*?\[]|^[#!]| $`)

// literalPattern returns the pattern for a path with exactly this text, such as "app/[id]" or "#draft#".
func literalPattern(text string) string { return specialCharacter.ReplaceAllString(text, `\$0`) }

func checkPattern(line string) error {
	if errs := newMatcher(line).Errors(); len(errs) > 0 {
		return errors.New(errs[0].Message)
	}
	return nil
}

// mistakes are the signs that a text is not the pattern that its author takes it for.
var mistakes = []struct {
	sign   *regexp.Regexp
	advice string
}{
	{regexp.MustCompile(`[\x00\x{FFFD}]`), "is not in UTF-8, or in UTF-16 with a byte order mark"},
	{regexp.MustCompile(`[,;|{}\t]`), "looks like a list: give each pattern its own flag or line"},
	{regexp.MustCompile(`\s#`), "has a comment, which needs its own line"},
	{regexp.MustCompile(`(^|/)(\$[\pL(]|~[\w.-]+/)|%\w+%`), "has a variable or a ~USER that no shell has expanded"},
	{regexp.MustCompile(`(^|/)\pL+:`), "looks like a URL or another computer's path: give a path in the folder"},
	{regexp.MustCompile(`(^|/)\^|\$$`), "looks like a regular expression: use wildcards such as *"},
	{regexp.MustCompile(`[^\x21-\x7e\pL\pN\pM\pP\pS\p{Cf} ]`), "has a control character or an unusual space"},
}

// deliberate matches the escapes and character classes of a pattern, in which no character is a sign of a mistake.
var deliberate = regexp.MustCompile(`\\[^\pL\pN.]|\[[^\]]+\]`)

// findMistake says what is wrong with an exclusion, or returns "". A pattern may be meant for files that do not exist
// yet, so matching nothing is a mistake only together with another sign. The first reading is the most likely one.
func (f *Folder) findMistake(readings []string, paths pathResolver) string {
	if len(readings) == 0 || strings.HasPrefix(readings[0], "!") {
		return ""
	}
	plain := deliberate.ReplaceAllString(readings[0], "")
	var advice string
	for _, m := range slices.Backward(mistakes) {
		if m.sign.MatchString(plain) {
			advice = m.advice
		}
	}
	if advice == "" && paths.isBesideFolder(readings[0]) {
		advice = "is outside the folder"
	}
	words := strings.Fields(plain)
	isSuspect := advice != "" || len(words) > 1
	if !isSuspect || f.matchesAny(readings) {
		return ""
	}
	if advice != "" {
		return advice
	}
	for _, word := range words {
		if meant, _ := (Exclusion{Text: word}).readings(paths); f.matchesAny(meant) {
			return fmt.Sprintf("its word %#q does: give each pattern its own flag or line", word)
		}
	}
	return ""
}

// matchesAny reports whether the lines match a file of the folder. It enters no excluded directory, which may hang.
func (f *Folder) matchesAny(lines []string) (found bool) {
	patterns := newExcludes(strings.Join(lines, "\n"))
	_ = fs.WalkDir(f.root.FS(), ".", func(at string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || at == ".": // what cannot be read is not served either
			return nil
		case patterns.match(at, entry.IsDir()):
			found = true
			return fs.SkipAll
		case entry.IsDir() && f.isExcluded(at, true):
			return fs.SkipDir
		}
		return nil
	})
	return found
}
