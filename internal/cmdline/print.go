package cmdline

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"unicode"
)

// Print tells the user of an error: what it is, a line each, and what to do, each
// thing once. hint says what to do about one of them; Hint does where nothing more is
// known.
func Print(w io.Writer, err error, hint func(error) string) {
	if err == nil {
		return
	}
	errs := ErrorList{err}
	if s, ok := errors.AsType[ErrorList](err); ok {
		errs = s
	}
	printed := map[string]bool{"": true}
	var hints []string
	for _, e := range errs {
		line, hintText := "error: "+Sanitize(oneLine(e.Error())), hint(e)
		if !printed[line] {
			fmt.Fprintln(w, line)
		}
		if !printed[hintText] {
			hints = append(hints, hintText)
		}
		printed[line], printed[hintText] = true, true
	}
	for _, h := range hints {
		fmt.Fprintln(w, "hint:", h)
	}
}

// oneLine makes a line of text that has several. Some programs leave lines between
// theirs empty, or end one with a mark of its own.
func oneLine(text string) string {
	var one string
	for line := range strings.Lines(text) {
		switch line = strings.TrimSpace(line); {
		case line == "":
		case one == "":
			one = line
		case strings.ContainsRune(".:;,", rune(one[len(one)-1])):
			one += " " + line
		default:
			one += "; " + line
		}
	}
	return one
}

// Sanitize makes text safe for a terminal. Whoever may annotate a Pod chooses some of
// it, and must not choose what the terminal of whoever looks at it does.
func Sanitize(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return unicode.ReplacementChar
	}, text)
}

// Plural is a number with the word for what it counts: one for 1, many for others.
func Plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// WriteTable writes a header and rows in aligned columns. Cells are sanitized, and an empty
// cell is printed as "-".
func WriteTable(w io.Writer, head []string, rows [][]string) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	line := func(cells []string) {
		shown := make([]string, len(cells))
		for i, c := range cells {
			if shown[i] = Sanitize(c); shown[i] == "" {
				shown[i] = "-"
			}
		}
		_, _ = io.WriteString(t, strings.Join(shown, "\t")+"\n") // Flush returns the error
	}
	line(head)
	for _, r := range rows {
		line(r)
	}
	return t.Flush()
}
