package bench

import (
	"fmt"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func bridgePart(m map[string]measured) results.Part {
	chart := &results.Chart{Title: "A laptop's folder, at 40 ms and 100 Mbit/s"}
	for _, job := range []struct{ name, task string }{
		{"read", "Read 32 MiB from a laptop"},
		{"status", "Run git status on 1,000 files"},
		{"untar", "Untar 300 files"},
	} {
		chart.Comparisons = append(chart.Comparisons, results.Comparison{
			Task:   job.task,
			Ours:   []results.Bar{m["notified/"+job.name].bar("share, with a watcher"), m["polled/"+job.name].bar("share, without")},
			Others: []results.Bar{m["sshfs/"+job.name].bar("sshfs")},
		})
	}
	var r report
	r.bridge(m)
	return r.part("bridge", chart)
}

func (r *report) bridge(m map[string]measured) {
	r.printf(`
## A laptop's folder

The median seconds of 3 runs, at 40 ms and 100 Mbit/s (speedup over sshfs, which caches attributes for 20 s). Without a watcher, as on macOS
and Windows, the laptop scans for changes.
`)
	r.table("", "with a watcher", "without", "sshfs")
	sides := []string{"notified", "polled", "sshfs"}
	for _, job := range []struct{ name, label string }{
		{"read", "read 32 MiB"},
		{"read-parallel", "16 readers of 24 MiB each"},
		{"write", "write 32 MiB"},
		{"read-small", "read 100 small files"},
		{"status", "`git status` of 1,000 files"},
		{"status-again", "the same again (target: under 1 s)"},
		{"untar", "untar 300 files as root (target: 3 times)"},
	} {
		peer := m["sshfs/"+job.name]["s"]
		cells := []any{job.label}
		for _, side := range sides[:2] {
			seconds := m[side+"/"+job.name]["s"]
			cells = append(cells, fmt.Sprintf("%.2f (%.1f)", seconds, peer/seconds))
		}
		r.row(append(cells, fmt.Sprintf("%.2f", peer))...)
	}
	for _, ratio := range []struct{ unit, label string }{
		{"of-link", "16 readers: share of the link (target: 0.9)"},
		{"sent/data", "16 readers: bytes sent per byte read (target: 1.1)"},
	} {
		cells := []any{ratio.label}
		for _, side := range sides {
			cells = append(cells, fmt.Sprintf("%.2f", m[side+"/read-parallel"][ratio.unit]))
		}
		r.row(cells...)
	}
}
