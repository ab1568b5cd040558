package system_test

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/soak"
)

// cowChange is a change of the target "work" during which an agent is killed.
type cowChange struct {
	from, to []grant.Mount // besides "kept"; the file work/old is written before the change
	discard  bool          // the change also discards the copy at "work"
	files    map[string]bool
}

func cowChanges() map[string]cowChange {
	work := scratch("work")
	work.Kind, work.Source = grant.KindSharedFolder, "datasets/cats"
	remounted, ofSnapshot := work, scratch("work")
	remounted.AllowExec, ofSnapshot.Snapshot = true, snapshotRef
	only := func(m grant.Mount) []grant.Mount { return []grant.Mount{m} }
	return map[string]cowChange{
		"create":  {to: only(work)},
		"remount": {from: only(work), to: only(remounted), files: map[string]bool{"work/old": true}},
		"reset":   {from: only(work), to: only(work), discard: true, files: map[string]bool{"work/old": false}},
		"revoke":  {from: only(work)},
		"discard": {from: only(work), discard: true},
		"unpack":  {to: only(ofSnapshot), files: map[string]bool{"work/" + tracedDir + "/old": true}},
	}
}

func withKept(mounts []grant.Mount) []grant.Mount {
	return append(slices.Clone(mounts), scratch("kept"))
}

// isSampled selects a few of the 10 to 100 points of a change, and in make soak all of them.
func isSampled(points []string, point, next string) bool {
	n := len(points)
	// Before the first unmount, the journal calls a mount held that is still mounted.
	sample := map[string][]string{"finished": {points[n/4], points[n*3/4]}, "withdrawn": {points[n/2], "before:umount2:1"}}
	return slices.Contains(soak.Size(sample[next], points), point)
}

// killedWhileChangingCopies makes each change once to count the agent's calls, and then again for each
// call, before which the agent is killed. Then the next agent finishes the change, or finds it withdrawn.
func killedWhileChangingCopies(t *testing.T, c *cluster) {
	for name, change := range cowChanges() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			whole := change.run(t, c, "")
			points := cowPoints(whole.n.agent.calls())
			whole.delete()
			var killed atomic.Int64
			t.Cleanup(func() {
				if t.Logf("killed %d agents at %d points", killed.Load(), len(points)); killed.Load() == 0 {
					t.Error("no agent was killed")
				}
			})
			for _, point := range points {
				for _, next := range []string{"finished", "withdrawn"} {
					if !isSampled(points, point, next) {
						continue
					}
					t.Run(point+" "+next, func(t *testing.T) {
						t.Parallel()
						p := change.run(t, c, point)
						if !p.n.agent.Alive() && p.n.agent.Killed() {
							killed.Add(1)
						}
						p.n.agent.Kill()
						if next == "finished" {
							change.finish(p)
						} else {
							change.withdraw(p)
						}
					})
				}
			}
		})
	}
}

func cowPoints(calls map[string]int) (points []string) {
	ops := slices.Concat(slices.Collect(maps.Values(watchedCalls())), slices.Collect(maps.Values(copyCalls())), []string{opensTracedDir, "WriteStatus", "WorkspaceReports"})
	for _, op := range slices.Sorted(slices.Values(ops)) {
		for nth := range calls[armedCall+op] {
			points = append(points, fmt.Sprintf("before:%s:%d", op, nth+1))
		}
	}
	return points
}

// run returns when the change is complete or the agent has died.
func (ch cowChange) run(t *testing.T, c *cluster, point string) *cowPod {
	t.Helper()
	p := newCowPod(t, c, point)
	if len(ch.from) > 0 {
		p.grant(withKept(ch.from)...)
		p.write("work/old")
	}
	if len(ch.to) > 0 && ch.to[0].Snapshot != "" {
		p.takeSnapshot()
	}
	work := p.copyAt("work")
	if ch.discard {
		p.grant(withKept(ch.to)...)
	}
	p.start()
	done := func() bool { return p.ready() != nil }
	if ch.discard {
		done = p.discard(work)
	} else {
		p.ask(withKept(ch.to)...)
	}
	eventually(t, "the agent to die or to finish", func() string { return unless(!p.n.agent.Alive() || done(), "neither") })
	return p
}

// finish lets another agent complete the change.
func (ch cowChange) finish(p *cowPod) {
	p.t.Helper()
	kept := p.ids()["kept"]
	wasMounted := len(ch.to) > 0 && p.ids()["work"] != 0 && !slices.Contains(p.listWork(), "old")
	if wasMounted { // the tenant need not wait for the status
		p.write("work/early")
	}
	p.startAgent(agentOptions{})
	p.grant(withKept(ch.to)...)
	for path, want := range ch.files {
		p.mustFind(path, want)
	}
	p.mustFind("work/early", wasMounted)
	if now := p.ids()["kept"]; now != kept {
		p.t.Errorf("the unchanged copy is mount %d, and was %d", now, kept)
	}
	p.grant(scratch("kept"))
	p.end(ch)
}

// listWork returns the names in the target "work".
func (p *cowPod) listWork() []string {
	p.t.Helper()
	names, err := p.ctr.ReadDir(in + "work")
	must(p.t, err)
	return names
}

// withdraw revokes the target and deletes the snapshot while no agent runs.
func (ch cowChange) withdraw(p *cowPod) {
	p.t.Helper()
	must(p.t, os.RemoveAll(p.inStore(snapshotRef).Path()))
	asked := p.ask(scratch("kept"))
	p.startAgent(agentOptions{})
	p.mustBeReady(p.awaitStatus(asked), withKept(nil))
	p.mustHave(withKept(nil))
	p.end(ch)
}

// end checks that the changes in "work" return unless they were discarded, and that after its discard only "kept" is
// left, intact.
func (p *cowPod) end(ch cowChange) {
	p.t.Helper()
	if len(ch.from) > 0 {
		p.grant(withKept(ch.from)...)
		p.mustFind("work/old", !ch.discard)
		p.grant(scratch("kept"))
	}
	done := p.discard(p.copyAt("work"))
	eventually(p.t, "the discard", func() string { return unless(done(), "the copy is listed") })
	p.awaitCopies(1)
	p.mustFind("kept/file", true)
	p.delete()
	p.awaitCopies(0)
}
