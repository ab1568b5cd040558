package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var (
	// test/soak logs this.
	seedPattern = regexp.MustCompile(`NODE_MOUNTS_SEED=\d+`)
	// Package testing indents the first line of a message by four spaces, and its other lines by eight.
	goMessage = regexp.MustCompile(`(?m)^    (\S+\.go):(\d+): .*(?:\n        .*)*`)
	goCrash   = regexp.MustCompile(`(?m)^(?:panic: |fatal error: |WARNING: DATA RACE).*(?:\n.+)*`)
	logCall   = regexp.MustCompile(`\.Logf?\(`)
)

// failure is a test that has failed for a reason of its own, and not only because its subtest has.
type failure struct {
	name, seed string
	// messages are those that may be assertions, in their order.
	messages []string
}

func findFailures(cases []testCase) (failures []failure) {
	failed := slices.DeleteFunc(slices.Clone(cases), func(c testCase) bool { return c.problem() == nil })
	for _, c := range failed {
		text := c.problem().Text
		mayHaveOwnReason := c.Skipped != nil || len(goAssertions(text)) > 0 || goCrash.MatchString(text)
		if mayHaveOwnReason || !slices.ContainsFunc(failed, c.hasFailedSubtest) {
			failures = append(failures, failure{name: c.Package + " " + c.Name, seed: c.seed(failed), messages: c.messages()})
		}
	}
	return failures
}

func (c testCase) hasFailedSubtest(other testCase) bool {
	return other.Skipped == nil && c.contains(other)
}

func (c testCase) contains(subtest testCase) bool {
	return subtest.Package == c.Package && strings.HasPrefix(subtest.Name, c.Name+"/")
}

// seed returns the last seed that the test has logged, or else that of its nearest parent.
func (c testCase) seed(failed []testCase) string {
	candidates := slices.DeleteFunc(slices.Clone(failed), func(parent testCase) bool { return !parent.contains(c) })
	slices.SortFunc(candidates, func(a, b testCase) int { return len(b.Name) - len(a.Name) })
	for _, candidate := range slices.Insert(candidates, 0, c) {
		if seeds := seedPattern.FindAllString(candidate.problem().Text+candidate.Output, -1); seeds != nil {
			return seeds[len(seeds)-1]
		}
	}
	return ""
}

func (c testCase) messages() []string {
	p := c.problem()
	switch {
	case c.Skipped != nil:
		return append([]string{"it was skipped, but each test must be able to run here"}, goAssertions(p.Message)...)
	case c.isPython: // a traceback ends with its place
		lines := nonEmptyLines(p.Text)
		return []string{strings.Join(lines[max(0, len(lines)-1):], "") + "\n" + p.Message}
	}
	if messages := append(goAssertions(p.Text), goCrash.FindAllString(p.Text, 1)...); len(messages) > 0 {
		return messages
	}
	return []string{p.Text}
}

// goAssertions leaves out what a test has only logged, such as the logs of its servers after a failure. Go prints t.Log
// and t.Error alike, so this reads the line that has printed a message, which needs `go test -fullpath`. What a helper
// logs has the line of its caller, and stays.
func goAssertions(output string) (messages []string) {
	for _, match := range goMessage.FindAllStringSubmatch(output, -1) {
		message, file, line := match[0], match[1], match[2]
		isSeed := strings.HasSuffix(message, line+": "+seedPattern.FindString(message))
		if !isSeed && !logCall.MatchString(sourceLine(file, line)) {
			messages = append(messages, strings.Replace(message, file, filepath.Base(file), 1))
		}
	}
	return messages
}

// sourceLine returns "" if there is no such line.
func sourceLine(file, line string) string {
	source, _ := os.ReadFile(file)
	number, _ := strconv.Atoi(line)
	if lines := strings.Split(string(source), "\n"); number >= 1 && number <= len(lines) {
		return lines[number-1]
	}
	return ""
}

// excerpt returns at least one line, and at most limit. It takes the last messages, because a fatal assertion ends its
// test, and both ends of a long one, because the output of a program ends with its error.
func (f failure) excerpt(limit int) (excerpt []string) {
	const maxMessages = 3
	limit = max(limit, 1)
	messages := f.messages[max(0, len(f.messages)-min(maxMessages, limit)):]
	for i, message := range messages {
		share := (limit - len(excerpt)) / (len(messages) - i)
		lines := nonEmptyLines(message)
		if len(lines) > share {
			lines = slices.Concat(lines[:(share+1)/2], lines[len(lines)-share/2:])
		}
		excerpt = append(excerpt, lines...)
	}
	return excerpt
}

func nonEmptyLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}
