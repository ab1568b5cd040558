package cli

import (
	"fmt"
	"io"
	"strconv"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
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

// showUsage shows the progress of one claim's scan.
func (p *progressBar) showUsage(u nodeview.UsageUpdate) {
	p.show(int64(u.Done), int64(u.Total), fmt.Sprintf("%d/%d folders, %d files", u.Done, u.Total, u.Files), u.Finished)
}
