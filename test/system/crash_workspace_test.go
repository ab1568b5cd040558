package system_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/test/soak"
)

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
			id := p.copyAt("w").ID
			p.start()
			p.annotate(map[string]*string{p.n.c.names.SaveRequests: grant.SaveRequests{id: {Number: 1}}.Encode()})
			return func() bool {
				now, err := p.get()
				must(p.t, err)
				return grant.DecodeWorkspaceReports(now.Annotations[p.n.c.names.WorkspaceReports])[id].Requested.Number == 1
			}
		},
		"final save": func(p *cowPod, _ grant.Mount) func() bool {
			p.start()
			p.ask(scratch("kept"))
			return p.isSuspended
		},
		"resume": mount,
		"restore": func(p *cowPod, m grant.Mount) func() bool {
			m.Size *= 2
			return mount(p, m)
		},
	}
}

func (p *cowPod) workspaceDir() string {
	return filepath.Join(p.n.SharedVolume, storedir.Root, storedir.Dir(p.n.namespace, "w1"))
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
	p, m := newCowPod(t, c, point), scratch("w")
	must(t, os.MkdirAll(p.workspaceDir(), 0o700))
	m.Workspace = "ada@w1"
	p.grant(scratch("kept"), m)
	p.write("w/" + tracedDir + "/old")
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
			if soak.Enabled() {
				whole, _ := runWorkspaceStep(t, c, name, "")
				points = cowPoints(whole.n.agent.calls())
				whole.delete()
			}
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
					if i%2 == 1 {
						p.ask(scratch("kept"))
					}
					p.startAgent(agentOptions{})
					if i%2 == 0 {
						p.grant(scratch("kept"), m)
						p.mustFind("w/new", true)
					}
					p.mustHaveStored(m)
				})
			}
		})
	}
}

func (p *cowPod) mustHaveStored(m grant.Mount) {
	p.t.Helper()
	p.suspend()
	files := generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(p.workspaceDir()) }}
	head, err := generations.Store{Files: files}.Head()
	names, _ := files.List()
	if all := strings.Join(names, " "); err != nil || !head.Released || len(head.Takeovers) > 0 || strings.Contains(all, "recovered") {
		p.t.Errorf("the head is %+v, %v, and the claim has %s", head, err, all)
	}
	m.Size = 3 * grant.MinSize // which needs a restore
	p.grant(scratch("kept"), m)
	p.mustFind("w/new", true)
	p.mustFind("w/"+tracedDir+"/old", true)
	p.delete()
	p.awaitCopies(0)
}
