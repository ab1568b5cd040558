// Package charts embeds the Helm chart, for its tests and generated files. No released binary
// contains it.
package charts

import (
	"embed"
	"io/fs"
)

// Without "all:", embed would skip the chart's files that begin with an underscore or a dot.
//
//go:embed all:node-mounts
var files embed.FS

// NodeMounts returns the chart node-mounts, with Chart.yaml at its root.
func NodeMounts() (fs.FS, error) { return fs.Sub(files, "node-mounts") }
