package demo

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
)

// Report is the result of the demo, as printed by -o json.
type Report struct {
	Kernel string `json:"kernel"`
	Steps  []Step `json:"steps"`
	// Left lists the mounts and directories that the demo left behind.
	Left []string `json:"left"`
	OK   bool     `json:"ok"`
}

// Step is one change to the Pod and its observed effects.
type Step struct {
	Title string `json:"title"`
	// Skipped is why this machine cannot run the step, with a remedy.
	Skipped string `json:"skipped,omitempty"`
	// Visible and Ready are the microseconds from writing the grant until the mount appeared in the
	// sandbox and until the status arrived.
	Visible int64   `json:"visible_us,omitempty"`
	Ready   int64   `json:"ready_us,omitempty"`
	State   string  `json:"state,omitempty"`
	Listing []Entry `json:"listing,omitempty"`
	Checks  []Check `json:"checks"`
}

// Entry is one mount as the sandbox sees it.
type Entry struct {
	Name  string `json:"name"`
	Mode  string `json:"mode"`
	UID   int    `json:"uid"`
	GID   int    `json:"gid"`
	Flags string `json:"flags"`
}

// Check is one assertion of a step.
type Check struct {
	Name     string `json:"what"`
	Observed string `json:"seen"`
	OK       bool   `json:"ok"`
}

// outputError is ErrOutput with its cause. It is not a joined error, so that cmdline.Except does
// not split it.
type outputError struct{ reason error }

func (e outputError) Error() string        { return ErrOutput.Error() + ": " + e.reason.Error() }
func (e outputError) Unwrap() error        { return e.reason }
func (e outputError) Is(target error) bool { return target == ErrOutput }

// printer writes lines until the first write error, which it keeps in err.
type printer struct {
	w   io.Writer
	err error
}

func (p *printer) line(format string, args ...any) {
	if p.err != nil {
		return
	}
	if _, err := fmt.Fprintf(p.w, format+"\n", args...); err != nil {
		p.err = outputError{err}
	}
}

func (p *printer) title(n int, title string) { p.line("\n%d. %s", n, title) }

func (p *printer) step(s Step) {
	if s.Skipped != "" {
		p.line("   skipped: %s", s.Skipped)
	}
	if s.Ready > 0 {
		p.line("   %s", timing(s))
	}
	for _, e := range s.Listing {
		p.line("     %s %5d:%-5d %-8s %s", e.Mode, e.UID, e.GID, e.Name, e.Flags)
	}
	for _, c := range s.Checks {
		mark := "ok  "
		if !c.OK {
			mark = "FAIL"
		}
		p.line("   %s %s: %s", mark, c.Name, c.Observed)
	}
}

func timing(s Step) string {
	us := func(n int64) string {
		return (time.Duration(n) * time.Microsecond).Round(10 * time.Microsecond).String()
	}
	if s.Visible == 0 {
		return fmt.Sprintf("status %s after %s", s.State, us(s.Ready))
	}
	return fmt.Sprintf("in the sandbox after %s, status %s after %s", us(s.Visible), s.State, us(s.Ready))
}

func (p *printer) summary(d Report) {
	if len(d.Left) > 0 {
		p.line("\nFAIL left behind: %s", strings.Join(d.Left, ", "))
	} else {
		p.line("\nNothing is left behind.")
	}
	if !d.OK {
		p.line("Some checks failed: see FAIL above.")
	}
}

func (d Report) writeJSON(w io.Writer) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(d)
}
