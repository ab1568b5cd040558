//go:build bench

package e2e_test

import (
	"testing"
	"time"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

// waysToGrant measures, in turns, what a MountBinding and the CLI add to writing the annotation.
func waysToGrant(t *testing.T, w *world, r *report) {
	const name = "ways"
	w.folder(t, name)
	bindings := client.NewMountBindings(w.api.CoreV1().RESTClient())
	command := func(args ...string) {
		if out, err := w.command(within(t, time.Minute), args...); err != nil {
			t.Fatalf("node-mounts %q: %v: %s", args, err, out)
		}
	}
	var annotation, binding, cli, startup []time.Duration
	timed := func(times *[]time.Duration, do func()) {
		begin := time.Now()
		do()
		*times = append(*times, time.Since(begin))
	}
	p := w.run(t, pooled(t, name, nil))
	ref := client.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}
	for range 21 {
		ctx := within(t, time.Minute)
		timed(&annotation, func() { w.mustGrant(t, p, home(name)) })
		w.mustGrant(t, p)

		o := client.NewBinding(ref, v1alpha1.Access{}, v1alpha1.MountOf(home(name)))
		timed(&binding, func() {
			written, err := bindings.Apply(ctx, o)
			must(t, err)
			o, err = bindings.Wait(ctx, written)
			must(t, err)
		})
		must(t, bindings.Unmount(ctx, o))

		timed(&cli, func() {
			command("grant", name, "-n", runtimes, "--source", home(name).Source, "--target", name, "--wait")
		})
		command("revoke", name, name, "-n", runtimes, "--wait")
		timed(&startup, func() { command("--help") })
	}
	r.printf(`
### Ways to grant

Until the caller knows that a home folder is mounted in a running Pod. Milliseconds, the median of %d alternating turns
(minimum to maximum).
`, len(cli))
	r.table("Way", "took")
	r.row("Go, the annotation (`client.Client`)", spread(annotation))
	r.row("Go, a MountBinding (`client.MountBindings`)", spread(binding))
	r.row("`node-mounts grant --wait`, which also chooses a policy", spread(cli))
	r.row("of that, starting the process (`node-mounts --help`)", spread(startup))
}
