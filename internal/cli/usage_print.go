package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

func (r usageReport) write(out, errOut io.Writer, format outputFormat) error {
	if format.structured() {
		return writeDocument(out, format, r)
	}
	var claims, folders [][]string
	for _, c := range r.Claims {
		inodes := func(n uint64) string { return strconv.FormatUint(n, 10) }
		row := append([]string{c.Name}, capacityCells(c.Bytes, cmdline.FormatBytes[uint64])...)
		claims = append(claims, append(row, capacityCells(c.Inodes, inodes)...))
	}
	incomplete := 0
	for _, f := range r.Folders {
		size, files, note := cmdline.FormatBytes(f.Bytes), strconv.FormatInt(f.Files, 10), ""
		if f.Unreadable > 0 {
			incomplete++
			size, files, note = ">= "+size, ">= "+files, fmt.Sprintf("%d unreadable: %s", f.Unreadable, f.Error)
			if f.Files == 0 {
				size, files = "unknown", "unknown"
			}
		}
		folders = append(folders, []string{size, files, f.Source, note})
	}
	// The claims come first, so that `head` shows them.
	if err := cmdline.WriteTable(out, []string{"CLAIM", "SIZE", "FREE", "INODES", "FREE INODES"}, claims); err != nil {
		return err
	}
	if len(folders) == 0 {
		fmt.Fprintln(errOut, "No folders found. To measure the subdirectories of another directory, name it as an argument.")
		return nil
	}
	if incomplete > 0 {
		fmt.Fprintf(errOut, "warning: %s could not be read completely; a server that squashes root hides private directories from the agent\n",
			cmdline.Plural(incomplete, "folder", "folders"))
	}
	fmt.Fprintln(out)
	return cmdline.WriteTable(out, []string{"SIZE", "FILES", "SOURCE", "NOTE"}, folders)
}

// capacityCells returns the total and the free amount, or empty cells if they are unknown.
func capacityCells(c nodeview.Capacity, format func(uint64) string) []string {
	if c.Total == 0 {
		return []string{"", ""}
	}
	return []string{format(c.Total), fmt.Sprintf("%s (%d%%)", format(c.Free), int(c.PercentFree()))}
}

// usageProgress shows the progress of one claim's scan: as a bar on a terminal, otherwise as a line
// every ten seconds and at the end.
type usageProgress struct {
	to       io.Writer
	claim    string
	width    int // of the bar's line, or 0 without a terminal
	interval time.Duration
	shown    time.Time
}

func newUsageProgress(to io.Writer, claim string) *usageProgress {
	p := &usageProgress{to: to, claim: cmdline.Sanitize(claim), interval: 10 * time.Second}
	if file, ok := to.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		columns, _, _ := term.GetSize(int(file.Fd())) // 0 if unknown
		p.width, p.interval = cmp.Or(columns, 80)-1, 100*time.Millisecond
	}
	return p
}

func (p *usageProgress) show(u nodeview.UsageUpdate) {
	if !u.Finished && time.Since(p.shown) < p.interval {
		return
	}
	p.shown = time.Now()
	counts := fmt.Sprintf("%d/%d folders, %d files", u.Done, u.Total, u.Files)
	if p.width == 0 {
		fmt.Fprintf(p.to, "claim %s: %s\n", p.claim, counts)
		return
	}
	const cells = 24
	filled := strings.Repeat("=", cells*u.Done/max(1, u.Total))
	fmt.Fprintf(p.to, "\r%-[1]*.[1]*[2]s", p.width, fmt.Sprintf("%s [%-*s] %s", p.claim, cells, filled, counts))
}

// clear erases the bar.
func (p *usageProgress) clear() {
	if p.width > 0 {
		fmt.Fprintf(p.to, "\r%*s\r", p.width, "")
	}
}
