package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

// progressBar shows the progress of work on one object: as a bar on a terminal, otherwise as a line
// every ten seconds.
type progressBar struct {
	to         io.Writer
	kind, name string // of the object
	width      int    // of the bar's line, or 0 without a terminal
	interval   time.Duration
	shown      time.Time
}

func newProgressBar(to io.Writer, kind, name string) *progressBar {
	p := &progressBar{to: to, kind: kind, name: cmdline.Sanitize(objectname.Plain(name)), width: terminalWidth(to), interval: 10 * time.Second}
	if p.width > 0 {
		p.interval = 100 * time.Millisecond
	}
	return p
}

// show skips an update that comes too soon after the previous one, unless it is the last.
func (p *progressBar) show(done, total int64, counts string, last bool) {
	if !last && time.Since(p.shown) < p.interval {
		return
	}
	p.shown = time.Now()
	if p.width == 0 {
		fmt.Fprintf(p.to, "%s %s: %s\n", p.kind, p.name, counts)
		return
	}
	const cells = 24
	filled := strings.Repeat("=", int(min(max(cells*done/max(1, total), 0), cells))) // total may be an estimate
	fmt.Fprintf(p.to, "\r%-[1]*.[1]*[2]s", p.width, fmt.Sprintf("%s [%-*s] %s", p.name, cells, filled, counts))
}

// showBytes shows the progress of a snapshot.
func (p *progressBar) showBytes(written, total int64) {
	counts := "starting"
	if total > 0 {
		counts = cmdline.FormatBytes(written) + " of " + cmdline.FormatBytes(total) + " written"
	}
	p.show(written, total, counts, false)
}

// clear erases the bar.
func (p *progressBar) clear() {
	if p.width > 0 {
		fmt.Fprintf(p.to, "\r%*s\r", p.width, "")
	}
}

// terminalWidth returns the columns that a line may fill without wrapping, or 0 unless w is a terminal.
func terminalWidth(w io.Writer) int {
	file, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(file.Fd())) {
		return 0
	}
	columns, _, _ := term.GetSize(int(file.Fd())) // 0 if unknown
	return cmp.Or(columns, 80) - 1
}
