//go:build bench

package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/node"
)

func TestANodeIsMeasured(t *testing.T) {
	r := newReport("On a real node", "make bench BENCH=Node")
	w, auditLog := newAuditedWorld(t)
	coldAndWarm(t, w, r)
	runcAndGVisor(t, w, r)
	fullNode(t, w, r, auditLog, w.room(t))
	r.submit(t, "node", "A warm Pod and a new one, on a real node")
}

// coldAndWarm measures, in turns, how long a person waits for a folder: in a Pod
// that is made for them with the folder as its volume, and in one that runs already
// and is granted it.
func coldAndWarm(t *testing.T, w *world, r *report) {
	const warmTurns = 9
	var cold, started, warm, reported []time.Duration
	for turn := range warmTurns {
		a, b := w.cold(t, fmt.Sprintf("cold%d", turn))
		cold, started = append(cold, a), append(started, b)
		a, b = w.warm(t, fmt.Sprintf("warm%d", turn), "")
		warm, reported = append(warm, a), append(reported, b)
	}
	ratio := float64(median(cold)) / float64(median(warm))
	r.printf(`
### A new Pod and a warm one

Until the same program, in the same image, can read a file in the same folder. *New*: a Pod is created with the folder as a
volume; the image is on the node, and nothing has to be attached. *Warm*: the Pod runs, waits in `+"`node-mounts-sandbox exec`"+`, and is granted the folder. Nothing
else runs on the node. Milliseconds, the median of %d turns (minimum to maximum); the times are the kernel's, to its tick.
`, warmTurns)
	r.compare("Until a program reads its folder", results.Median("new Pod", cold), results.Median("grant to a warm Pod", warm))
	r.table("What", "new Pod", "warm Pod", "new / warm")
	r.row("the program reads the file", spread(cold), spread(warm), fmt.Sprintf("**%.0f times** (target: 20)", ratio))
	r.row("a watcher has the Pod Ready, and the status", spread(started), spread(reported), fmt.Sprintf("%.0f times", float64(median(started))/float64(median(reported))))
}

// runcAndGVisor measures, in turns, what gVisor costs a warm Pod.
func runcAndGVisor(t *testing.T, w *world, r *report) {
	w.offerGVisor(t)
	const warmTurns, files, lists = 9, 1000, 10
	dir := w.folder(t, "files")
	for i := range files {
		must(t, os.WriteFile(path.Join(dir, fmt.Sprint(i)), nil, 0o644))
	}
	seen, listed := map[string][]time.Duration{}, map[string][]time.Duration{}
	for turn := range warmTurns {
		for _, class := range []string{"", gvisor} {
			name := fmt.Sprintf("beside%d%s", turn, class)
			read, _ := w.warm(t, name, class)
			seen[class] = append(seen[class], read)
			p := w.run(t, pooled(t, "lists"+class, func(r *client.Runtime) { r.RuntimeClass = class }))
			w.mustGrant(t, p, home("files"))
			out := w.in(t, p, "sh", "-c", fmt.Sprintf("cd %s/files; read from _ </proc/uptime; for i in $(seq %d); do ls -l >/dev/null; done; read to _ </proc/uptime; echo ${to}s-${from}s", inPod, lists))
			to, from, _ := strings.Cut(strings.TrimSpace(out), "-")
			begin, err := time.ParseDuration(from)
			must(t, err)
			end, err := time.ParseDuration(to)
			must(t, err)
			listed[class] = append(listed[class], (end-begin)/lists)
			w.remove(t, p)
		}
	}
	r.printf(`
### runc and gVisor

A warm Pod as above, with each runtime, and `+"`ls -l`"+` of a granted folder with %d files. gVisor has its directory cache enabled.
Milliseconds, the median of %d turns (minimum to maximum).
`, files, warmTurns)
	r.table("What", "runc", "gVisor")
	r.row("the program reads the file", spread(seen[""]), spread(seen[gvisor]))
	r.row("`ls -l`", spread(listed[""]), spread(listed[gvisor]))
}

// seen waits for the program's file, and returns how long after begin it was made.
func seen(t *testing.T, dir string, begin time.Time) time.Duration {
	t.Helper()
	var at time.Time
	must(t, node.Until(within(t, time.Minute), "the program to see the folder", func(context.Context) error {
		info, err := os.Stat(path.Join(dir, "seen"))
		if err == nil {
			at = info.ModTime()
		}
		return err
	}))
	return at.Sub(begin.Round(0)) // by the wall clock, as the file's time is
}

// withVolume is a Pod as it is without Node Mounts: the folder is its volume.
func withVolume(p *corev1.Pod, name, at string) {
	p.Labels = nil
	p.Spec.Volumes = []corev1.Volume{hostPath("home", path.Join(claimPath, "home/users", name))}
	p.Spec.Containers[0].VolumeMounts = []corev1.VolumeMount{{Name: "home", MountPath: at}}
}

func (w *world) cold(t *testing.T, name string) (read, ready time.Duration) {
	t.Helper()
	dir := w.folder(t, name)
	p := pooled(t, name, func(r *client.Runtime) { r.Command = watching("/mnt/datalayer/" + name) })
	withVolume(p, name, "/mnt/datalayer/"+name)
	begin := time.Now()
	made := w.create(t, p)
	w.waitReady(t, made)
	ready = time.Since(begin)
	read = seen(t, dir, begin)
	w.remove(t, made)
	return read, ready
}

func (w *world) warm(t *testing.T, name, class string) (read, reported time.Duration) {
	t.Helper()
	dir := w.folder(t, name)
	p := w.run(t, pooled(t, name, func(r *client.Runtime) {
		withWait(r)
		r.RuntimeClass, r.StartAfter, r.Command = class, []string{name}, watching("/mnt/datalayer/"+name)
	}))
	begin := time.Now()
	w.mustGrant(t, p, home(name))
	reported = time.Since(begin)
	read = seen(t, dir, begin)
	w.remove(t, p)
	w.leftNothing(t, p)
	return read, reported
}
