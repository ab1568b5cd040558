package cmdline_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

var errPlain = errors.New("e")

func TestExitCodeSurvivesWrapping(t *testing.T) {
	wrapped := func(err error) error { return fmt.Errorf("wrapped: %w", err) }
	for name, c := range map[string]struct {
		err  error
		want int
	}{
		"none":                          {nil, cmdline.ExitOK},
		"one of no special sort":        {errPlain, cmdline.ExitError},
		"with a hint":                   {cmdline.WithHint(errPlain, "h"), cmdline.ExitError},
		"of usage":                      {cmdline.Usage(errPlain, ""), cmdline.ExitUsage},
		"of usage, with a hint around":  {wrapped(cmdline.WithHint(cmdline.Usage(errPlain, ""), "h")), cmdline.ExitUsage},
		"a check":                       {wrapped(cmdline.CheckFailed(errPlain, "")), cmdline.ExitCheckFailed},
		"too late":                      {wrapped(cmdline.Timeout(errPlain, "")), cmdline.ExitTimeout},
		"too late, beside another one":  {cmdline.ErrorList{cmdline.WithHint(errPlain, "h"), cmdline.Timeout(errPlain, "h")}, cmdline.ExitTimeout},
		"too late, and a check":         {errors.Join(cmdline.CheckFailed(errPlain, ""), cmdline.Timeout(errPlain, "")), cmdline.ExitTimeout},
		"too late, of usage, and both":  {fmt.Errorf("%w, %w", cmdline.Timeout(errPlain, ""), cmdline.Usage(errPlain, "")), cmdline.ExitUsage},
		"a check that was not the last": {cmdline.ErrorList{errPlain, wrapped(cmdline.CheckFailed(errPlain, "")), errPlain}, cmdline.ExitCheckFailed},
	} {
		if got := cmdline.ExitCode(c.err); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

func TestHintReturnsTheOutermostHint(t *testing.T) {
	for want, err := range map[string]error{
		"":      fmt.Errorf("e: %w", cmdline.Usage(errPlain, "")),
		"outer": cmdline.WithHint(fmt.Errorf("e: %w", cmdline.WithHint(errPlain, "inner")), "outer"),
		"inner": cmdline.Timeout(cmdline.WithHint(errPlain, "inner"), ""),
		"later": cmdline.ErrorList{cmdline.CheckFailed(errPlain, ""), cmdline.WithHint(errPlain, "later")},
	} {
		if got := cmdline.Hint(err); got != want {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
	if cmdline.Hint(nil) != "" || cmdline.Hint(errPlain) != "" {
		t.Error("a plain error has a hint")
	}
}

func TestAHintedErrorMatchesTheErrorItWraps(t *testing.T) {
	err := cmdline.WithHint(cmdline.Usage(errPlain, "h"), "")
	if !errors.Is(err, errPlain) || err.Error() != "e" {
		t.Error(err)
	}
}

func TestPrintSanitizesAndDeduplicates(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{nil, ""},
		{cmdline.ErrorList{}, ""},
		{errPlain, "error: e\n"},
		{errors.New("two\nlines \x1b[31m"), "error: two; lines \uFFFD[31m\n"},
		{errors.New("one\n\n two;\n"), "error: one; two;\n"},
		{errors.New("it is not there.\n\nSee:\nthe page"), "error: it is not there. See: the page\n"},
		{cmdline.Usage(errPlain, "h"), "error: e\nhint: h\n"},
		{
			fmt.Errorf("in a file: %w", cmdline.ErrorList{cmdline.WithHint(errors.New("a"), "h"), cmdline.WithHint(errors.New("b"), "h"), errors.New("a")}),
			"error: a\nerror: b\nhint: h\n",
		},
	} {
		var out bytes.Buffer
		if cmdline.Print(&out, c.err, cmdline.Hint); out.String() != c.want {
			t.Errorf("%v: %q, want %q", c.err, out.String(), c.want)
		}
	}
}

func TestPluralChoosesTheNoun(t *testing.T) {
	for n, want := range map[int]string{0: "0 rows fail", 1: "1 row fails", 2: "2 rows fail"} {
		if got := cmdline.Plural(n, "row fails", "rows fail"); got != want {
			t.Errorf("%d: %q, want %q", n, got, want)
		}
	}
}
