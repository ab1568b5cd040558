package system_test

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/soak"
)

const workspaceRef, forkRef = "ada@w1", "attempt@f1"

// workspaceSteps returns what an agent is killed during. Each starts with a mounted workspace that has the unsaved
// file w/new, calls start before the step, and returns a function that reports whether it is complete.
func workspaceSteps() map[string]func(p *cowPod, m grant.Mount) (done func() bool) {
	mount := func(p *cowPod, m grant.Mount) func() bool {
		p.suspend()
		p.start()
		p.ask(scratch("kept"), m)
		return func() bool { return p.copyAt("w").Mounted }
	}
	return map[string]func(*cowPod, grant.Mount) func() bool{
		"save": func(p *cowPod, _ grant.Mount) func() bool {
			p.start()
			return p.requestSave(1)
		},
		"prune": func(p *cowPod, m grant.Mount) func() bool {
			for number := range int64(3) {
				p.write(fmt.Sprint("w/", number))
				p.saveAndWait(number + 1)
			}
			p.suspend()
			dir := p.inStore(workspaceRef)
			must(p.t, dir.MakePruneDue(p.t.Context()))
			p.start()
			p.ask(scratch("kept"), m)
			return func() bool { return p.head().Pruned.Packs > 0 }
		},
		"rewind": func(p *cowPod, _ grant.Mount) func() bool {
			p.saveAndWait(1)
			p.write("w/present")
			p.start()
			return p.requestRewind(p.head().Newest().Number)
		},
		"fork": func(p *cowPod, m grant.Mount) func() bool {
			p.createFork()
			p.start()
			p.ask(scratch("kept"), m, forkMount())
			return func() bool { return p.copyAt("fork").Mounted }
		},
		"promote": func(p *cowPod, m grant.Mount) func() bool {
			p.createFork()
			p.grant(scratch("kept"), m, forkMount())
			p.write("fork/promoted")
			p.grant(scratch("kept"), m)
			eventually(p.t, "the fork's final save", func() string { return unless(p.copyAt("fork").ID == "", "the copy is listed") })
			p.write("w/present")
			p.start()
			return p.requestPromotion()
		},
		"final save": func(p *cowPod, _ grant.Mount) func() bool {
			p.start()
			p.ask(scratch("kept"))
			return p.isSuspended
		},
		"resume": mount,
		"update": func(p *cowPod, m grant.Mount) func() bool {
			p.saveAndWait(1)
			target := p.head().Newest().Number
			must(p.t, os.Remove(filepath.Join(p.VolumePath(), "w/new")))
			p.suspend()
			head, err := p.inStore(workspaceRef).RequestRewind(p.t.Context(), target)
			must(p.t, err)
			_, err = checkpoints.Rewind(p.t.Context(), p.inStore(workspaceRef).Series(), head.Rewind.Request, nil)
			must(p.t, err)
			return mount(p, m)
		},
		"restore": func(p *cowPod, m grant.Mount) func() bool {
			m.Size *= 2
			return mount(p, m)
		},
	}
}

// requestSave acts as the controller, and returns a function that reports whether the save of "w" has a result.
func (p *cowPod) requestSave(number int64) (done func() bool) {
	id := p.copyAt("w").ID
	p.annotate(map[string]*string{p.n.c.names.SaveRequests: grant.SaveRequests{id: {Number: number}}.Encode()})
	return func() bool { return p.report(id).Requested.Number == number }
}

func (p *cowPod) saveAndWait(number int64) {
	p.t.Helper()
	isSaved := p.requestSave(number)
	eventually(p.t, "the save", func() string { return unless(isSaved(), "it has no result") })
}

// createFork saves "w", and forks that checkpoint as the controller does.
func (p *cowPod) createFork() {
	p.t.Helper()
	p.saveAndWait(1)
	must(p.t, p.inStore(forkRef).CreateFork(p.t.Context(), p.inStore(workspaceRef)))
}

func forkMount() grant.Mount {
	m := scratch("fork")
	m.Workspace = forkRef
	return m
}

// requestPromotion asks for the fork's newest checkpoint, and returns a function that reports whether that has a result.
func (p *cowPod) requestPromotion() (done func() bool) {
	head, err := p.inStore(workspaceRef).RequestPromotion(p.t.Context(), p.inStore(forkRef))
	must(p.t, err)
	return p.handOver(head)
}

// requestRewind acts as the controller: it requests a rewind to the checkpoint target, and returns a function that
// reports whether the rewind has ended.
func (p *cowPod) requestRewind(target int64) (done func() bool) {
	head, err := p.inStore(workspaceRef).RequestRewind(p.t.Context(), target)
	must(p.t, err)
	return p.handOver(head)
}

// handOver makes the agent read the pending rewind in head.
func (p *cowPod) handOver(head records.Record) (done func() bool) {
	p.annotate(map[string]*string{p.n.c.names.SaveRequests: grant.SaveRequests{head.Writer.ID: {Record: head.Number}}.Encode()})
	return func() bool { return p.report(head.Writer.ID).Rewind == head.Rewind.Request }
}

func (p *cowPod) report(copyID string) grant.WorkspaceReport {
	now, err := p.get()
	must(p.t, err)
	return grant.DecodeWorkspaceReports(now.Annotations[p.n.c.names.WorkspaceReports])[copyID]
}

func (p *cowPod) head() records.Record {
	head, err := p.inStore(workspaceRef).Series().Head(p.t.Context())
	must(p.t, err)
	return head
}

// mustHaveBothStates waits until the copy with this ID has the result of a rewind or a promotion, and undoes that.
func (p *cowPod) mustHaveBothStates(writer string, isPromotion bool) {
	p.t.Helper()
	eventually(p.t, "the rewind", func() string { return unless(p.report(writer).Rewind == 1, "it has no result") })
	p.mustFind("w/new", true)
	p.mustFind("w/present", false)
	p.mustFind("w/promoted", isPromotion)
	isUndone := p.requestRewind(p.head().Rewind.Previous.Number)
	eventually(p.t, "the second rewind", func() string { return unless(isUndone(), "it has no result") })
	p.mustFind("w/present", true)
}

func (p *cowPod) isSuspended() bool {
	copies, reported := p.copies()
	return reported && len(copies) == 1
}

func (p *cowPod) suspend() {
	p.t.Helper()
	p.grant(scratch("kept"))
	eventually(p.t, "the final save", func() string { return unless(p.isSuspended(), "the copy is listed") })
}

func runWorkspaceStep(t *testing.T, c *cluster, name, point string) (*cowPod, grant.Mount) {
	t.Helper()
	p := newCowPod(t, c, point)
	m := p.mountWorkspace()
	p.suspend()
	p.grant(scratch("kept"), m)
	p.write("w/new")
	done := workspaceSteps()[name](p, m)
	eventually(t, "the agent to die or to finish", func() string { return unless(!p.n.agent.Alive() || done(), "neither") })
	return p, m
}

// killedWhileMovingAWorkspace kills the agent before one of the calls of each step, and in make soak before each. The
// next agent continues, or finds the entry revoked. Then everything must be on the claim.
func killedWhileMovingAWorkspace(t *testing.T, c *cluster) {
	for name := range workspaceSteps() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			points := []string{"before:linkat:1"}
			if name == "prune" { // the first link is that of the lock, the second of a merged pack, the third of its record
				points = []string{"before:linkat:3", "before:linkat:4"}
			}
			if name == "rewind" { // the links are those of a pack, of its record, and of the rewind's record
				points = []string{"before:linkat:3", "before:linkat:2", "before:move_mount:1"}
			}
			if name == "promote" { // as for a rewind, but the fork's chunks and their record precede the last link
				points = []string{"before:linkat:4", "before:linkat:5"}
			}
			whole, _ := runWorkspaceStep(t, c, name, "")
			points = soak.Size(points, cowPoints(whole.n.agent.calls()))
			whole.delete()
			var killed atomic.Int64
			t.Cleanup(func() {
				if t.Logf("killed %d agents at %d points", killed.Load(), len(points)); killed.Load() == 0 {
					t.Error("no agent was killed")
				}
			})
			for i, point := range points {
				t.Run(point, func(t *testing.T) {
					t.Parallel()
					p, m := runWorkspaceStep(t, c, name, point)
					if !p.n.agent.Alive() && p.n.agent.Killed() {
						killed.Add(1)
					}
					p.n.agent.Kill()
					p.restartAfter(name, m, i%2 == 1)
					p.mustHaveStored(m)
				})
			}
		})
	}
}

// restartAfter starts the next agent, which may find the entries revoked, and checks the result of a step.
func (p *cowPod) restartAfter(step string, m grant.Mount, isRevoked bool) {
	p.t.Helper()
	writer := p.head().Writer.ID
	if isRevoked {
		p.ask(scratch("kept"))
	}
	p.startAgent(agentOptions{})
	switch {
	case step == "rewind", step == "promote":
		if isRevoked {
			p.suspend()
			p.grant(scratch("kept"), m)
			writer = p.head().Writer.ID
		}
		p.mustHaveBothStates(writer, step == "promote")
	case step == "fork":
		if isRevoked {
			p.suspend()
		}
		p.grant(scratch("kept"), m, forkMount())
		p.mustFind("fork/new", true)
		p.mustFind("fork/"+tracedDir+"/old", true)
	case !isRevoked:
		p.grant(scratch("kept"), m)
		p.mustFind("w/new", true)
	}
}

func (p *cowPod) mustHaveStored(m grant.Mount) {
	p.t.Helper()
	p.suspend()
	series := p.inStore(workspaceRef).Series()
	head, err := series.Head(p.t.Context())
	must(p.t, err)
	recovered, err := series.RecoveredWriters(p.t.Context())
	if err != nil || !head.Released || len(head.Takeovers) > 0 || len(recovered) > 0 {
		p.t.Errorf("the head is %+v, and the recovered writers are %v, %v", head, recovered, err)
	}
	p.mustBeIntact(workspaceRef)
	m.Size = 3 * grant.MinSize // which needs a restore
	p.grant(scratch("kept"), m)
	p.mustFind("w/new", true)
	p.mustFind("w/"+tracedDir+"/old", true)
	p.delete()
	p.awaitCopies(0)
}
