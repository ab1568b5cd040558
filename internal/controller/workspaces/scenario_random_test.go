package workspaces

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/soak"
)

// A failure prints its events as a scenario.
//
//soak:also workspaces
func TestRandomEventsKeepTheInvariants(t *testing.T) {
	for seed := range soak.Size(uint64(4), 200) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := &randomWorld{world: newWorld(t), random: rand.New(rand.NewPCG(seed, 0)), writer: "none", lostNodes: map[string]bool{}}
				for range 50 {
					r.runBlock()
				}
			})
		})
	}
}

// randomWorld has one workspace at a time, whose name is app.
type randomWorld struct {
	*world
	random *rand.Rand
	// count numbers the writers, files and requests. writer is the last that has got the lock.
	count  int
	writer string
	// lostNodes are those that an event has ever declared lost.
	lostNodes map[string]bool
	script    []string
}

func (r *randomWorld) pick(choices ...string) string { return choices[r.random.IntN(len(choices))] }

func (r *randomWorld) head() records.Record {
	head, _ := r.series(r.stories["app"].object).Head(r.Context()) // there is none until the workspace is prepared
	return head
}

// nextEvent returns an event that may be impossible.
func (r *randomWorld) nextEvent() string {
	if r.find("app") == nil {
		return "create app history.keepLast=2 history.keepHourly=0 history.keepDaily=0"
	}
	r.count++
	checkpoints := append(r.head().Checkpoints, records.Checkpoint{Number: 1}) // the last one is never kept
	values := strings.NewReplacer(
		"COUNT", fmt.Sprint(r.count), "NODE", r.pick("node-1", "node-2"),
		"WRITER", r.writer, "ANY", r.pick(append(slices.Sorted(maps.Keys(r.copies)), "none")...),
		"CHECKPOINT", fmt.Sprint(checkpoints[r.random.IntN(len(checkpoints))].Number),
	)
	return values.Replace(r.pick(
		"mount app wCOUNT NODE", "mount app wCOUNT NODE", "mount app wCOUNT NODE",
		"save WRITER COUNT", "save WRITER COUNT", "save ANY COUNT", "release WRITER", "release WRITER", "revoke WRITER", "delete-pod WRITER",
		"report WRITER unsaved_since=now", "report WRITER failure.code=NO_SPACE", "report WRITER rewind=COUNT",
		"respond WRITER", "respond WRITER failed", "rewind WRITER", "work app",
		"set app saveRequest=COUNT", "set app rewind.request=COUNT rewind.checkpoint=CHECKPOINT", "set app dropHistory.request=COUNT",
		"pin app CHECKPOINT", "pin app CHECKPOINT", "set app takeover=ANY", `set app discard=["ANY"] acceptLoss=["ANY"]`,
		"set app size=COUNTGi", r.pick("delete app", "delete app purge", "set app idleTTLSeconds=3600"),
		"node NODE "+r.pick("ready", "ready", "not-ready", "out-of-service", "deleted"),
		"agent NODE "+r.pick("ready", "ready", "not-ready", "deleted"), "reply NODE "+r.pick("present", "missing"),
		"store up", "store "+r.pick("down", "read-only", "full", "flaky", "flaky-read"), "api "+r.pick("up", "up", "nodes", "pods", "pod-reads"),
		"wait "+r.pick("30s", "10m", "2h"),
	))
}

// runBlock applies a few events, lets the controller settle, and checks the result.
func (r *randomWorld) runBlock() {
	for range 1 + r.random.IntN(3) {
		line := r.nextEvent()
		if r.apply(line) != nil {
			continue
		}
		r.script = append(r.script, line)
		switch words := strings.Fields(line); {
		case words[0] == "mount":
			r.writer = words[2]
		case words[0] == "node" && !strings.HasSuffix(line, "ready"), strings.HasSuffix(line, "missing"):
			r.lostNodes[words[1]] = true
		}
	}
	r.script = append(r.script, "----\n")
	before, headBefore := r.find("app"), r.head()
	if before != nil && before.Prepared() {
		r.checkPlanIsPure(before)
	}
	r.settle()
	r.checkNothingIsLost(before, headBefore)
	isHealthy := r.storeFault == "up" && r.failingKind == "up"
	if o := r.find("app"); o != nil && o.Prepared() && isHealthy {
		r.checkStatus(o, r.head())
		writes := r.writes.Load()
		output := r.settle()
		r.expectThat(len(output) == 0 && r.writes.Load() == writes, "another reconcile writes again: %q", output)
	}
}

func (r *randomWorld) expectThat(holds bool, format string, args ...any) {
	r.Helper()
	if !holds {
		r.Fatalf("%s, after:\n%s", fmt.Sprintf(format, args...), strings.Join(r.script, "\n"))
	}
}

// checkPlanIsPure checks that neither reading the facts nor planning changes anything, and that a plan repeats nothing.
func (r *randomWorld) checkPlanIsPure(o *v1alpha1.Workspace) {
	writes, original := r.writes.Load(), o.DeepCopy()
	controller := r.workspaceReconciler()
	var f facts
	f.head, f.headErr = catalog.ReadHead(r.Context(), controller.SeriesOf(o))
	f, err := controller.readFacts(r.Context(), o, r.podOf(o.Status.Writer), f)
	f.now, f.unreadErr = r.clock.Now(), err
	first := makePlan(o, f)
	r.expectThat(r.writes.Load() == writes && equality.Semantic.DeepEqual(o, original), "reading or planning has changed something")

	planned := o.DeepCopy()
	planned.Status = first.status
	second := makePlan(planned, f)
	isSameAction := second.action == first.action || second.action == expire // which the first plan only announces
	isSame := isSameAction && equality.Semantic.DeepEqual(second.status, first.status)
	r.expectThat(isSame && len(second.warnings) == 0, "the plan %+v is followed by %+v", first, second)
}

// checkNothingIsLost compares the workspace with its state before the reconciles. before is nil if it was gone already.
func (r *randomWorld) checkNothingIsLost(before *v1alpha1.Workspace, headBefore records.Record) {
	if before == nil || !before.Prepared() {
		return
	}
	head, after := r.head(), r.find("app")
	holder := headBefore.Writer
	isGivenUp := r.lostNodes[holder.Node] || before.Spec.Takeover == holder.ID
	if after == nil {
		r.expectThat(!headBefore.IsOpen() || isGivenUp, "the deletion has not waited for the writer %s", holder.ID)
		return
	}
	r.expectThat(head.Writer == holder && head.Released == headBefore.Released, "the controller has changed the lock to %+v", head.Writer)
	mayBeTaken := head.IsOpen() && after.Status.Takeover == holder.ID
	r.expectThat(!mayBeTaken || isGivenUp || before.Status.Takeover == holder.ID, "the next Pod may take the lock from %s", holder.ID)
}

// checkStatus checks a status that no fault has kept from following the store.
func (r *randomWorld) checkStatus(o *v1alpha1.Workspace, head records.Record) {
	status := o.Status
	r.expectThat(head.IsLockedBy(status.Writer) || !head.IsOpen() && status.Writer == "", "the status shows the writer %q", status.Writer)
	if o.DeletionTimestamp == nil { // afterwards, the API server accepts no new finalizer
		r.expectThat(slices.Contains(o.Finalizers, v1alpha1.WorkspaceFinalizer) == head.IsOpen(), "the finalizers are %q", o.Finalizers)
	}
	if c := r.copies[status.Writer]; c != nil && meta.IsStatusConditionTrue(status.Conditions, v1alpha1.ConditionSaved) {
		hasUnsavedWork := c.entry == nil || !c.report.UnsavedSince.IsZero() || c.report.Failure.Code != ""
		r.expectThat(!hasUnsavedWork, "the copy %+v counts as saved", c)
	}
	for _, desired := range o.Spec.Pins {
		i := slices.IndexFunc(status.Pins, func(pin v1alpha1.PinStatus) bool { return pin.Checkpoint == desired.Checkpoint })
		r.expectThat(i >= 0, "the pin of %d has no result", desired.Checkpoint)
		isKept := slices.ContainsFunc(head.Pinned(), func(c records.Checkpoint) bool { return c.Number == desired.Checkpoint })
		r.expectThat(isKept == (status.Pins[i].Reason == v1alpha1.ReasonPinned), "the status has %+v, and the record %+v", status.Pins[i], head.Pins)
	}
}
