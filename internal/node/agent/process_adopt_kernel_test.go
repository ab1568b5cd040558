package agent_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/test/await"
)

// failingPidfd is a supervisor whose next responses to Pidfd are errors.
type failingPidfd struct {
	delivery.Supervisor
	mu     sync.Mutex
	errs   []error
	always error
	gave   int // responses without an error
}

func (w *failingPidfd) Pidfd(ctx context.Context, id string) (*os.File, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.always != nil {
		return nil, w.always
	}
	if len(w.errs) > 0 {
		err := w.errs[0]
		w.errs = w.errs[1:]
		return nil, err
	}
	w.gave++
	return w.Supervisor.Pidfd(ctx, id)
}

func (w *failingPidfd) given() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.gave
}

// failingResume is a runner that fails to resume, some times.
type failingResume struct {
	*folders
	mu   sync.Mutex
	errs []error
}

func (r *failingResume) Resume(ctx context.Context, note []byte, ref secret.Ref, at delivery.RunEnvironment, report func(error)) (func(), error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.errs) > 0 {
		err := r.errs[0]
		r.errs = r.errs[1:]
		return nil, err
	}
	return r.folders.Resume(ctx, note, ref, at, report)
}

func TestALostSupervisorResponseDuringARolloutDoesNotAffectTheTenant(t *testing.T) {
	lost := fmt.Errorf("%w: i/o timeout", supervisor.ErrUnavailable)
	for name, fails := range map[string]struct{ pidfd, resume []error }{
		"the supervisor's":        {pidfd: []error{lost}},
		"the supervisor's, twice": {pidfd: []error{lost, errors.New("too many open files")}},
		"the runner's":            {resume: []error{errors.New("there is no listener")}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newProcessNode(t)
			n.folder("bucket", "a.txt")
			p, c := n.running("bucket", grant.ReadWrite)
			h, err := c.Hold(in + "data/a.txt")
			must(t, err)
			pid, writes := n.supervisor.PID(p.UID+"/data"), n.API.StatusWrites()
			kept := &failingPidfd{Supervisor: n.supervisor.Client(), errs: fails.pidfd}
			n.Supervisor = kept
			n.Runners = map[grant.Kind]delivery.Runner{grant.KindBucket: &failingResume{folders: n.folders, errs: fails.resume}}
			n.Restart()
			p.Reconcile()
			must(t, n.Agent.Resync(t.Context()))
			await.Until(t, "it was taken over", func() bool {
				p.Reconcile()
				return kept.given() == 1+len(fails.resume) && n.supervisor.PID(p.UID+"/data") == pid
			})
			await.Until(t, "no pass is asked for", func() bool { p.Reconcile(); return !n.API.TakeQueued(p.UID) })
			if got, err := c.HeldRead(h); err != nil || string(got) != "a.txt\n" {
				t.Errorf("the tenant's open file: %q, %v", got, err)
			}
			must(t, c.Drop(h))
			if got := n.API.StatusWrites(); got != writes || n.supervisor.PID(p.UID+"/data") != pid {
				t.Errorf("%d status writes, were %d: %+v; process %d, was %d", got, writes, p.Status(), n.supervisor.PID(p.UID+"/data"), pid)
			}
			// And it is watched.
			must(t, unix.Kill(pid, unix.SIGKILL))
			p.AwaitStatus(agenttest.Remounted("data", 1))
		})
	}
}

func TestAProcessThatExitedBeforeItsAdoptionIsReplaced(t *testing.T) {
	for _, gone := range []error{supervisor.ErrExited, supervisor.ErrUnknownChild} {
		n := newProcessNode(t)
		n.folder("bucket", "a.txt")
		p, c := n.running("bucket", grant.ReadWrite)
		before := n.supervisor.Children()[0].ID
		n.Supervisor = &failingPidfd{Supervisor: n.supervisor.Client(), errs: []error{gone}}
		n.Restart()
		p.AwaitStatus(func(st *grant.Status) bool {
			return isReady(st) && slices.ContainsFunc(n.supervisor.Children(), func(c supervisor.Child) bool { return c.ID != before })
		})
		if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
			t.Errorf("%v: %q, %v", gone, got, err)
		}
		await.Until(t, "the one before has ended", func() bool { return len(n.supervisor.Children()) == 1 })
	}
}

func TestARevocationStopsAProcessThatIsNotAdoptedYet(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, _ := n.running("bucket", grant.ReadWrite)
	pause(t, n.supervisor.PID(p.UID+"/data")) // it does not notice the end of its mount
	kept := &stopHook{Supervisor: &failingPidfd{Supervisor: n.supervisor.Client(), always: supervisor.ErrUnavailable}}
	n.Supervisor = kept
	n.Restart()
	stopped := n.supervisor.PID(p.UID + "/data")
	reported := false
	kept.set(func() { reported = true })
	p.Grant()
	p.AwaitStatus(isReady)
	absent(t, filepath.Join(treeOf(n.Node, p), "data"))
	if !reported {
		t.Error("it was not stopped")
	}
	must(t, unix.Kill(stopped, unix.SIGCONT))
	await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
}
