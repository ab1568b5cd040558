package sandboxes

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/go-logr/logr"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/soak"
)

func TestMain(m *testing.M) {
	log.SetLogger(logr.Discard())
	m.Run()
}

// Each file in testdata/scenarios is a story about sandboxes. A block has one event on each line, as listed at
// [world.apply]. The controller sees them all at once, and then reconciles until nothing changes. Below the dashes are
// its writes.
//
// With -rewrite the expected output is regenerated. Review the diff before you commit it.
func TestScenariosMatchTheirFiles(t *testing.T) {
	datadriven.Walk(t, filepath.Join("testdata", "scenarios"), func(t *testing.T, file string) {
		w := newWorld(t)
		datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
			first := d.Cmd
			for _, arg := range d.CmdArgs {
				first += " " + arg.String()
			}
			w.output = nil
			for line := range strings.Lines(first + "\n" + d.Input) {
				if err := w.apply(line); err != nil {
					d.Fatalf(t, "%s: %v", strings.TrimSpace(line), err)
				}
			}
			w.settle()
			return strings.Join(w.output, "\n")
		})
	})
}

// The world checks each write. Afterwards, every sandbox must be able to end.
//
//soak:also workspaces
func TestNoOrderOfEventsLosesWorkOrLeavesAClaim(t *testing.T) {
	random := soak.Rand(t)
	ofSandbox := []string{
		"create @ shared tmp-@ @ idle", "create @ tmp-@", "create @", "wake @", "wake @", "renew @", "suspend @", "end @", "end @ PurgeCreated",
		"run @", "run @", "run @", "adopt @", "mount @", "mount @ NoSpace", "mount @ MountFailed", "report @ PodFailed", "lose @",
		"delete-claim @", "forge @ owned", "take-over @", "release @", "release tmp-@", "confirm-abandon @", "confirm-abandon tmp-@",
	}
	others := []string{"warm node-1 node-2", "release shared", "refuse PolicyDenied", "refuse", "refuse", "restart", "outage", "crash", "wait 7s", "wait 70s"}
	for range soak.Size(10, 1000) {
		w := newWorld(t)
		var events []string
		draw := func() string {
			if random.IntN(4) == 0 {
				return others[random.IntN(len(others))]
			}
			return strings.ReplaceAll(ofSandbox[random.IntN(len(ofSandbox))], "@", []string{"a", "b"}[random.IntN(2)])
		}
		apply := func(event string) error {
			events = append(events, event)
			if err := w.apply(event); !errors.Is(err, errImpossible) {
				w.must(err)
			}
			return nil
		}
		for range 80 {
			event := draw()
			isClients := strings.HasPrefix(event, "renew") || strings.HasPrefix(event, "suspend") || strings.HasPrefix(event, "wake")
			if isClients && random.IntN(2) == 0 {
				w.meanwhile = func() error { return apply(event) }
			} else {
				_ = apply(event)
			}
			w.settle()
		}
		w.meanwhile = nil
		for _, event := range []string{"end a", "end b", "settle"} {
			_ = apply(event)
		}
		for _, workspace := range []string{"shared", "tmp-a", "tmp-b", "a", "b"} {
			for _, event := range []string{"release ", "wait 3s ", "confirm-abandon "} {
				_ = apply(event + workspace)
			}
		}
		for _, workspace := range []string{"shared", "tmp-a", "tmp-b", "a", "b"} {
			_ = apply("confirm-abandon " + workspace)
		}
		_ = apply("wait 3s")
		var left v1alpha1.MountBindingList
		w.must(w.api.List(t.Context(), &left))
		if len(left.Items) > 0 || t.Failed() {
			t.Fatalf("%d sandboxes are left after:\n%s\n\n%s", len(left.Items), strings.Join(events, "\n"), strings.Join(w.output, "\n"))
		}
	}
}
