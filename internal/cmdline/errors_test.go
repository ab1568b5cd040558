package cmdline_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

var errPlain = errors.New("e")

func TestAnErrorEndsInItsStatusHoweverItIsWrapped(t *testing.T) {
	wrapped := func(err error) error { return fmt.Errorf("wrapped: %w", err) }
	for name, c := range map[string]struct {
		err  error
		want int
	}{
		"none":                          {nil, cmdline.StatusOK},
		"one of no special sort":        {errPlain, cmdline.StatusError},
		"with a hint":                   {cmdline.With(errPlain, "h"), cmdline.StatusError},
		"of usage":                      {cmdline.Usage(errPlain, ""), cmdline.StatusUsage},
		"of usage, with a hint around":  {wrapped(cmdline.With(cmdline.Usage(errPlain, ""), "h")), cmdline.StatusUsage},
		"a check":                       {wrapped(cmdline.Failing(errPlain, "")), cmdline.StatusChecks},
		"too late":                      {wrapped(cmdline.Late(errPlain, "")), cmdline.StatusTimeout},
		"too late, beside another one":  {cmdline.Several{cmdline.With(errPlain, "h"), cmdline.Late(errPlain, "h")}, cmdline.StatusTimeout},
		"too late, and a check":         {errors.Join(cmdline.Failing(errPlain, ""), cmdline.Late(errPlain, "")), cmdline.StatusTimeout},
		"too late, of usage, and both":  {fmt.Errorf("%w, %w", cmdline.Late(errPlain, ""), cmdline.Usage(errPlain, "")), cmdline.StatusUsage},
		"a check that was not the last": {cmdline.Several{errPlain, wrapped(cmdline.Failing(errPlain, "")), errPlain}, cmdline.StatusChecks},
	} {
		if got := cmdline.Status(c.err); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

func TestAnErrorSaysWhatToDoByTheOutermostThatKnows(t *testing.T) {
	for want, err := range map[string]error{
		"":      fmt.Errorf("e: %w", cmdline.Usage(errPlain, "")),
		"outer": cmdline.With(fmt.Errorf("e: %w", cmdline.With(errPlain, "inner")), "outer"),
		"inner": cmdline.Late(cmdline.With(errPlain, "inner"), ""),
		"later": cmdline.Several{cmdline.Failing(errPlain, ""), cmdline.With(errPlain, "later")},
	} {
		if got := cmdline.Hint(err); got != want {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
	if cmdline.Hint(nil) != "" || cmdline.Hint(errPlain) != "" {
		t.Error("an error that knows nothing says what to do")
	}
}

func TestAnErrorIsWhatItWasMadeOf(t *testing.T) {
	var hinted interface{ Hint() string }
	err := cmdline.With(cmdline.Usage(errPlain, "h"), "")
	if !errors.As(err, &hinted) || hinted.Hint() != "h" || !errors.Is(err, errPlain) || err.Error() != "e" {
		t.Errorf("%v: %v", err, hinted)
	}
}

func TestWhatIsToldIsSafeForATerminalAndEachThingIsToldOnce(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{nil, ""},
		{cmdline.Several{}, ""},
		{errPlain, "error: e\n"},
		{errors.New("two\nlines \x1b[31m"), "error: two; lines \uFFFD[31m\n"},
		{errors.New("one\n\n two;\n"), "error: one; two;\n"},
		{errors.New("it is not there.\n\nSee:\nthe page"), "error: it is not there. See: the page\n"},
		{cmdline.Usage(errPlain, "h"), "error: e\nhint: h\n"},
		{
			fmt.Errorf("in a file: %w", cmdline.Several{cmdline.With(errors.New("a"), "h"), cmdline.With(errors.New("b"), "h"), errors.New("a")}),
			"error: a\nerror: b\nhint: h\n",
		},
	} {
		var out bytes.Buffer
		if cmdline.Print(&out, c.err, cmdline.Hint); out.String() != c.want {
			t.Errorf("%v: %q, want %q", c.err, out.String(), c.want)
		}
	}
}

func TestACountHasItsWord(t *testing.T) {
	for n, want := range map[int]string{0: "0 rows fail", 1: "1 row fails", 2: "2 rows fail"} {
		if got := cmdline.Count(n, "row fails", "rows fail"); got != want {
			t.Errorf("%d: %q, want %q", n, got, want)
		}
	}
}
