package cli

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

// logInterval is the time between two reports of a save's progress without a terminal.
const logInterval = 10 * time.Second

// saveProgress returns a function that reports how much of a workspace or a snapshot is stored.
func (o *operation) saveProgress(kind, name string) func(written, total int64) {
	object := kind + " " + cmdline.Sanitize(objectname.Plain(name))
	var logged time.Time
	return func(written, total int64) {
		text := object + ": starting"
		if total > 0 {
			text = fmt.Sprintf("%s: %s of %s written", object, cmdline.FormatBytes(written), cmdline.FormatBytes(total))
		}
		o.progress.Show(text)
		if progress.TerminalWidth(o.errOut) == 0 && time.Since(logged) >= logInterval {
			logged = time.Now()
			fmt.Fprintln(o.errOut, text)
		}
	}
}

// byteCounter adds the size of each write to the progress line.
type byteCounter struct{ line *progress.Line }

func (c byteCounter) Write(p []byte) (int, error) {
	c.line.AddBytes(len(p))
	return len(p), nil
}
