package agent_test

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/mnttest"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

const codePrefix = "NODE_MOUNT_GATEWAY_"

// formatReconcile describes what a reconcile did and when the next is due.
func (w *world) formatReconcile(again time.Duration, err error) []string {
	lines := w.formatChanges()
	switch {
	case errors.Is(err, errCrashed):
		return append(lines, "the agent dies")
	case err != nil:
		return append(lines, "error: "+w.paths(err.Error()))
	case again > 0:
		return append(lines, "requeue after "+again.Round(time.Millisecond).String())
	}
	return append(lines, "done")
}

// formatChanges describes the agent's mounts, unmounts and status writes since the last call.
func (w *world) formatChanges() []string {
	lines := w.formatMountCalls()
	for _, uid := range w.api.take() {
		lines = append(lines, w.formatStatus(uid)...)
	}
	return lines
}

// formatMountCalls lists what the mount table was asked. The grants of a pass are made
// in parallel, so between two steps that have an order they are sorted by target.
// An unmount that is tried again and again is printed once.
func (w *world) formatMountCalls() []string {
	all := w.table.Log()
	lines := slices.Clone(all[w.printed:])
	w.printed = len(all)
	for i := range lines {
		lines[i] = w.paths(lines[i])
	}
	for begin := 0; begin < len(lines); {
		end := begin
		for end < len(lines) && grantOf(lines[end]) != "" {
			end++
		}
		slices.SortStableFunc(lines[begin:end], func(a, b string) int { return cmp.Compare(grantOf(a), grantOf(b)) })
		begin = end + 1
	}
	var reported []string
	for i, l := range lines {
		switch {
		case i > 0 && l == lines[i-1]:
		case i+1 < len(lines) && l == lines[i+1]:
			reported = append(reported, l+", repeatedly")
		default:
			reported = append(reported, l)
		}
	}
	return reported
}

// grantOf is the grant that a line of the log is about, "" where it is about a
// tree or a publication.
func grantOf(line string) string {
	words := strings.Fields(line)
	at := strings.TrimSuffix(words[1], ":")
	if words[0] == "bind" {
		at = words[3]
	}
	if strings.Count(at, "/") < 2 {
		return ""
	}
	return at
}

// formatStatus describes the Pod's status.
func (w *world) formatStatus(uid string) []string {
	st := w.api.Status(w.t, uid)
	if st == nil {
		return []string{"no status"}
	}
	head := "status " + string(st.State)
	p, _, err := w.api.LivePod(w.t.Context(), plan.Ref{UID: uid})
	switch {
	case err != nil:
	case p.Grant == nil:
		head += " without a grant"
	case grant.Decode(*p.Grant).Hash != st.Hash:
		head += " for another set"
	case st.IsStale(p.Containers):
		head += " (stale)"
	}
	if len(st.Mounted) > 0 {
		head += ": " + strings.Join(st.Mounted, " ")
	}
	lines := []string{head}
	for _, key := range slices.Sorted(maps.Keys(st.Failed)) {
		lines = append(lines, fmt.Sprintf("  %s %s: %s", key, strings.TrimPrefix(string(st.Failed[key]), codePrefix), w.formatMessage(st.Messages[key])))
	}
	return lines
}

// formatMessage leaves out which process could not be looked into, and why: that is
// the finder's to decide.
func (w *world) formatMessage(m string) string {
	doubt := procs.ErrIncomplete.Error()
	if before, _, ok := strings.Cut(m, doubt); ok {
		m = before + doubt
	}
	return w.paths(m)
}

// formatMounts lists the mounts on the claim, in trees and on volumes.
func (w *world) formatMounts() []string {
	mounts := w.table.Mounts()
	var lines []string
	for _, m := range mounts {
		if m.Point == "/" || m.Point == w.claim {
			continue
		}
		lines = append(lines, w.paths(m.Point)+" "+w.formatMount(m, mounts))
	}
	// By place; mounts at one place keep their order, the topmost last.
	slices.SortStableFunc(lines, func(a, b string) int {
		return cmp.Compare(strings.Fields(a)[0], strings.Fields(b)[0])
	})
	return orNothing(lines)
}

// formatMount describes what is mounted: a folder of which filesystem, with which flags.
func (w *world) formatMount(m mnt.Mount, mounts []mnt.Mount) string {
	what := m.FSType
	for _, first := range mounts { // a filesystem is called by where it was mounted first
		if first.Dev == m.Dev {
			what = w.paths(filepath.Join(first.Point, m.Root))
			break
		}
	}
	if m.FSType == "tmpfs" && what == w.paths(m.Point) {
		what = "tmpfs"
	}
	return "= " + what + " " + m.Flags.String()
}

// formatView lists what a container sees in its volume.
func (w *world) formatView(a *fakeProcess) []string {
	mounts := w.table.Mounts()
	var lines []string
	for _, m := range a.view.Mounts() {
		if name, ok := strings.CutPrefix(m.Point, mnttest.MountPath+"/"); ok {
			lines = append(lines, name+" "+w.formatMount(m, mounts))
		}
	}
	slices.Sort(lines)
	return orNothing(lines)
}

// formatEmptyDirs lists the folders in the Pod's tree that nothing is mounted on: the
// sandbox sees them, and they are empty.
func (w *world) formatEmptyDirs(uid string) []string {
	entries, err := os.ReadDir(w.tree(uid))
	if err != nil {
		return []string{"no tree"}
	}
	var lines []string
	for _, e := range entries {
		at := filepath.Join(w.tree(uid), e.Name())
		if e.IsDir() && !slices.ContainsFunc(w.table.Mounts(), func(m mnt.Mount) bool { return m.Point == at }) {
			lines = append(lines, e.Name()+" is an empty directory")
		}
	}
	return orNothing(lines)
}

// formatJournal is the Pod's record in short.
func (w *world) formatJournal(uid string) []string {
	b, err := os.ReadFile(filepath.Join(w.root, "journal", uid+".json"))
	if errors.Is(err, fs.ErrNotExist) {
		return []string{"no record"}
	}
	w.must(err)
	var j journal.Pod
	w.must(json.Unmarshal(b, &j))
	lines := []string{j.BootID}
	for name, base := range map[string]*journal.TreeMount{"tree": j.Tree, "publication": j.Publication} {
		switch {
		case base == nil:
		case base.Record == nil:
			lines = append(lines, name+" intended")
		default:
			lines = append(lines, name)
		}
	}
	for _, e := range j.Mounts {
		lines = append(lines, fmt.Sprintf("%s %s: %s %s %s", e.Target, e.State, e.Identity.Kind, e.Identity.Source, e.Identity.Mode))
	}
	for _, h := range j.Held {
		lines = append(lines, fmt.Sprintf("%s held: %s", h.Target, h.Reason))
	}
	slices.Sort(lines)
	return lines
}

// formatMetrics lists the agent's own counters and gauges that are not 0.
func (w *world) formatMetrics() []string {
	families, err := w.metrics.Gatherer().Gather()
	w.must(err)
	var lines []string
	for _, f := range families {
		name, ok := strings.CutPrefix(f.GetName(), "datalayer_mount_gateway_")
		if !ok || name == "build_info" {
			continue
		}
		for _, m := range f.GetMetric() {
			n := m.GetCounter().GetValue() + m.GetGauge().GetValue()
			if n == 0 {
				continue
			}
			line := name
			for _, l := range m.GetLabel() {
				line += " " + strings.TrimPrefix(l.GetValue(), codePrefix)
			}
			lines = append(lines, fmt.Sprintf("%s %g", line, n))
		}
	}
	return orNothing(lines)
}

func orNothing(lines []string) []string {
	if len(lines) == 0 {
		return []string{"nothing"}
	}
	return lines
}
