package results

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const generatedNotice = "<!-- Drawn by `make bench` from test/bench/performance.json. Do not edit. -->"

const introduction = `# Performance

` + generatedNotice + `

This page shows how long your users wait. In general, a mount is fast if its files are already on the node. The first
use of a workspace, a volume or an image on a node can be slower than starting a new Pod.

Each benchmark ran on one machine with two cores, so rely on the ratios more than on the times. Buckets were local, with
30 ms added to each request, and no real cloud was used. In the charts, each group of bars has its own scale.
[The full results](../test/bench/RESULTS.md) describe the methods, and list the targets that we met and missed.
`

// section is a heading and a paragraph of the page for users, followed by a figure that is drawn from one part.
type section struct {
	part, heading string
	figure        func(Part) string
	// text names no result, because it would become stale with the next measurement.
	text string
}

func sections() []section {
	return []section{
		{"node", "Mounting a home folder", chartImage, `
A warm Pod only waits for the mount. The new Pod in this comparison pulls no image and attaches no disk.`},
		{"claims", "Claiming a sandbox with a home folder", chartImage, `
This time also includes taking a Pod from agent-sandbox's pool, and checking the request against its policy.`},
		{"wake", "Resuming a workspace", chartImage, `
The sandbox gets a warm Pod, a user's key and a workspace with about 300 MB of Python packages. A node keeps the files
of the workspaces that it has had, so only a new node downloads them. The new Pods in this comparison have no files.`},
		{"restore", "Restoring a workspace on a new node", chartImage, `
These times are for the download alone, until all files are on the node's disk. restic and tar read the same bucket.`},
		{"sdk", "Saving, forking and rewinding", callTable, `
These calls use the workspace of Python packages. After the first save, each save follows a change of one line.`},
		{"root", "Using an image as the root filesystem", chartImage, `
A warm Pod switches to the requested image, while a cold sandbox is a new Pod with that image. In both cases, the node
has already pulled the image.`},
		{"holders", "Mounting a volume or an image", chartImage, `
The first mount on a node starts a helper Pod, so it takes about as long as a new Pod. Later mounts reuse the helper.`},
		{"copies", "Copying a repository", chartImage, `
Once a node has fetched a commit, a writable copy takes the same time for a large repository as for a small one.`},
		{"buckets", "Reading and writing a mounted bucket", chartImage, `
A mounted bucket caches what it reads. For many parallel downloads, calling S3 directly is faster than a mount.`},
		{"bridge", "Working in a laptop's folder", chartImage, `
On Linux, the laptop watches its folder for changes. On macOS and Windows, it scans the folder without a watcher.
Creating many small files is slow, because each file waits for the network.`},
	}
}

// drawPage returns the page for users. It omits the sections whose part has not been measured.
func drawPage(parts []Part) string {
	var page strings.Builder
	page.WriteString(introduction)
	for _, s := range sections() {
		if i := slices.IndexFunc(parts, func(p Part) bool { return p.Name == s.part }); i >= 0 {
			fmt.Fprintf(&page, "\n## %s\n%s\n\n%s", s.heading, s.text, s.figure(parts[i]))
		}
	}
	return page.String()
}

func chartImage(p Part) string {
	return fmt.Sprintf("![%s](%s)\n", p.Chart.Title, p.chartFile())
}

// callRow matches a row such as "| rewind | 2981 (2499 to 3043) |", and captures the call and its median in milliseconds.
var callRow = regexp.MustCompile(`(?m)^\| ([^|]+) \| (\d+) \(`)

// callTable returns the medians of the first table in the part's details.
func callTable(p Part) string {
	firstTable, _, _ := strings.Cut(strings.Join(p.Details, "\n"), "|\n\n")
	var table strings.Builder
	table.WriteString("| Call | Median time |\n|---|---|\n")
	for _, row := range callRow.FindAllStringSubmatch(firstTable, -1) {
		millis, _ := strconv.ParseFloat(row[2], 64) // callRow matches only digits
		fmt.Fprintf(&table, "| %s | %s |\n", row[1], Bar{Millis: millis}.duration())
	}
	return table.String()
}
