package teams_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	mounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

func (f *fleet) head(t *testing.T, w *v1alpha1.Workspace) records.Record {
	t.Helper()
	head, err := f.series(w.Namespace, w.Status.StoreID).Head(t.Context())
	must(t, err)
	return head
}

// newFork returns a fork of the newest checkpoint of origin.
func (f *fleet) newFork(t *testing.T, name string, origin *v1alpha1.Workspace, owner v1alpha1.Access) *v1alpha1.Workspace {
	t.Helper()
	fork := newWorkspace(origin.Namespace, name, owner)
	fork.Spec.Fork = &v1alpha1.ForkSource{Workspace: origin.Name, Checkpoint: f.head(t, origin).Newest().Number}
	return fork
}

// awaitRefusal waits for the controller's decision on a new workspace, which must be a refusal for this reason.
func (f *fleet) awaitRefusal(t *testing.T, w *v1alpha1.Workspace, reason string) {
	t.Helper()
	f.awaitObject(t, "the decision on "+w.Name, w, func() bool {
		return w.Prepared() || v1alpha1.Explain(w.ReadyCondition().Reason).State == v1alpha1.MountFailed
	})
	if w.Prepared() || w.ReadyCondition().Reason != reason {
		t.Errorf("%s has the condition %+v, want %s", w.Name, w.ReadyCondition(), reason)
	}
}

// awaitInventory waits until exactly these objects exist.
func (f *fleet) awaitInventory(t *testing.T, want []string) {
	t.Helper()
	await.NoError(t, "the deletions", func() error {
		if got := f.inventory(t); !slices.Equal(got, want) {
			return fmt.Errorf("the objects are %q, want %q", got, want)
		}
		return nil
	})
}

// purge deletes workspaces in this order, as the administrator.
func (f *fleet) purge(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		f.run(t, user{}, 0, "delete workspace "+name)
	}
}

// onlyOwnersFork has Ada's workspaces shared with all users, under both policies that she may use.
func (f *fleet) onlyOwnersFork(t *testing.T) {
	f.shell(t, `kubectl patch mountpolicy researchers red-tools --type=json -p '[{"op": "add", "path": "/spec/allow/-",
		"value": {"empty": {}, "copyOnWrite": {"maxSize": "1Gi", "workspaceNames": ["parent", "attempt"]}}}]'`, "")
	parent := f.createFilled(t, newWorkspace("red", "parent", authored("ada")))
	attempt := f.createFilled(t, f.newFork(t, "attempt", parent, authored("ada")))
	f.run(t, bob(), 0, "snapshot --workspace parent bobs", "warning: you may not save", "mountsnapshot/bobs stored")
	f.run(t, bob(), 0, "delete snapshot bobs")

	otherPolicy := authored("ada")
	otherPolicy.Policy = "red-tools"
	for u, access := range map[user]v1alpha1.Access{bob(): authored("bob"), ada(): otherPolicy, {}: {Policy: "researchers", User: "ada"}} {
		f.cannotFork(t, u, f.newFork(t, "theft", parent, access))
		f.cannotFork(t, u, f.newFork(t, "theft", attempt, access))
	}
	start, result := attempt.Spec.Fork.Checkpoint, f.head(t, attempt).Newest().Number
	f.run(t, bob(), 1, fmt.Sprint("fork parent bob --target work --checkpoint ", start), "PolicyDenied", "only its owner")
	f.run(t, bob(), 1, fmt.Sprint("promote attempt --checkpoint ", result), "an admission policy denies this")
	f.run(t, bob(), 1, fmt.Sprint("pin parent ", start), "an admission policy denies this")
	f.run(t, ada(), 0, fmt.Sprint("pin parent ", start))
	f.run(t, bob(), 1, fmt.Sprint("unpin parent ", start), "an admission policy denies this")

	bobs := f.createFilled(t, newWorkspace("red", "bobs", authored("bob")))
	f.run(t, bob(), 1, fmt.Sprint("promote attempt --into bobs --checkpoint ", result), "PolicyDenied")
	for _, w := range []*v1alpha1.Workspace{parent, bobs} {
		if kept := f.head(t, w).Checkpoints; len(kept) != 1 {
			t.Errorf("%s has the checkpoints %+v", w.Name, kept)
		}
	}

	f.run(t, ada(), 0, "promote attempt", "workspace/parent promoted")
	f.run(t, ada(), 0, fmt.Sprint("unpin parent ", start))
	if pin := f.head(t, parent).PinOf(start); pin.ObjectUID != "" || len(pin.Forks) != 1 {
		t.Errorf("the pin is %+v, want only that of Ada's fork", pin)
	}
	f.purge(t, "attempt", "parent", "bobs")
}

// cannotFork has u request a fork without a client: first with a template, and then as a Workspace.
func (f *fleet) cannotFork(t *testing.T, u user, fork *v1alpha1.Workspace) {
	t.Helper()
	api, before := f.as(t, u), f.inventory(t)
	p := f.pod(t, "red", fork.Spec.UserName())
	binding := bindingOf(fork)
	binding.Spec.Pods = v1alpha1.PodSelector{Name: p.Name, UID: p.UID}
	must(t, api.Create(t.Context(), binding))
	if f.outcome(t, binding); binding.ReadyCondition().Reason != v1alpha1.ReasonPolicyDenied {
		t.Errorf("the template of %+v has ended with %+v", fork.Spec.Access, binding.ReadyCondition())
	}
	must(t, api.Delete(t.Context(), binding))
	must(t, api.Create(t.Context(), fork))
	f.awaitRefusal(t, fork, v1alpha1.ReasonPolicyDenied)
	must(t, api.Delete(t.Context(), fork))
	f.awaitInventory(t, before)
}

func (f *fleet) forksStayWithinLimits(t *testing.T) {
	// A workspace of 16Mi is charged 112Mi.
	f.limit(t, "researchers", `{"stored": "224Mi"}`)
	defer f.limit(t, "researchers", "null")
	parent := f.createFilled(t, newWorkspace("red", "parent", authored("ada")))
	first := f.createFilled(t, f.newFork(t, "first", parent, authored("ada")))
	before := f.inventory(t)
	refuses := func(arguments string, want ...string) {
		t.Helper()
		f.run(t, ada(), 1, "fork --target work --timeout 2m "+arguments, want...)
		f.awaitInventory(t, before)
	}
	refuses("parent ada", "LimitExceeded", "limits.stored")
	refuses("first ada", "LimitExceeded", "limits.stored")
	f.limit(t, "researchers", `{"stored": null, "nodeDisk": "32Mi"}`) // which leaves nothing for the parent's checkpoint
	refuses("parent ada --size 2Gi", "PolicyDenied", "maxSize")
	refuses("parent ada --history-budget 5Gi", "PolicyDenied", "maxHistoryBudget")
	refuses("parent ada", "LimitExceeded", "limits.nodeDisk")
	if forks := f.head(t, parent).Forks(); len(forks) != 1 || forks[first.Status.StoreID] == "" {
		t.Errorf("the parent is pinned for %v", forks)
	}

	f.limit(t, "researchers", `{"objects": 2}`)
	try := func() error {
		return f.as(t, ada()).Create(t.Context(), f.newFork(t, "second", parent, authored("ada")), client.DryRunAll)
	}
	await.Until(t, "Ada's limit", func() bool { return isDeniedFor(try(), "ada uses 2 of the 2 that limits.objects") })
	f.purge(t, "first")
	await.Until(t, "room for Ada", func() bool { return try() == nil })
	f.purge(t, "parent")
}

// interruptedFork relies on the absence of a node: the fork is granted, and never opened.
func (f *fleet) interruptedFork(t *testing.T) {
	parent := f.createFilled(t, newWorkspace("red", "parent", served("ida")))
	origin := f.createFilled(t, f.newFork(t, "origin", parent, served("ida")))
	p, before := f.pod(t, "red", "ada"), f.inventory(t)
	for _, w := range []*v1alpha1.Workspace{parent, origin} {
		of := mounts.Checkpoint{Namespace: "red", Workspace: w.Name, Number: f.head(t, w).Newest().Number}
		ctx, interrupt := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			pod := mounts.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}
			_, err := mounts.NewWorkspaces(f.clientset.CoreV1().RESTClient()).Fork(ctx, of, pod, mounts.ForkOptions{Target: "work"}, nil)
			ended <- err
		}()
		f.awaitGrant(t, p, "work=")
		if name := f.granted(t, p)[0].Workspace; !strings.HasPrefix(name, w.Name+"-fork-") {
			t.Errorf("the Pod is granted the workspace %s", name)
		}
		interrupt()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the call has returned %v", err)
		}
		f.awaitGrant(t, p)
		f.awaitInventory(t, before)
	}
	f.purge(t, "origin", "parent")
}

func (f *fleet) unpinsAdoptedPin(t *testing.T) {
	w := f.createFilled(t, newWorkspace("red", "pinned", authored("ada")))
	f.run(t, ada(), 0, "pin pinned")
	f.run(t, ada(), 0, "delete workspace pinned --retain")
	f.awaitRetained(t, w)
	w = newWorkspace("red", "pinned", authored("ada"))
	must(t, f.admin.Create(t.Context(), w))
	f.awaitObject(t, "the adopted pin", w, func() bool { return len(w.Status.Pins) == 1 && w.Status.Pins[0].Adopted })
	f.run(t, ada(), 0, fmt.Sprint("unpin pinned ", w.Status.Pins[0].Checkpoint))
	if pins := f.head(t, w).Pins; len(pins) > 0 {
		t.Errorf("the pins are %+v", pins)
	}
	f.purge(t, "pinned")
}
