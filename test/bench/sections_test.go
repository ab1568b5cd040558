package bench

import (
	"fmt"
	"time"
)

func (r *report) kernel(k kernelResult) {
	r.printf(`
## One bind

Mounting a home folder into a running Pod, in microseconds.

- *raw*: only the system calls.
- *mount*: adds checking the target and recording the mount.
- *delivery*: adds creating the mount point and probing the storage twice with a timeout.
- *table*: lines in the agent's mount table.
`)
	r.table("Pods", "other mounts", "table", "raw", "mount", "mount / raw", "delivery", "delivery / raw")
	for _, x := range k.binds {
		r.row(x.pods, x.others, x.table, x.raw.micros(), x.mnt.micros(), x.mnt.over(x.raw), x.delivery.micros(), x.delivery.over(x.raw))
	}
	r.printf("\n%d measurements per cell.\n", bindsEach)
}

func (r *report) passes(k kernelResult) {
	r.printf(`
## One reconcile

With an in-memory API, in microseconds. *mount calls*, *processes* (reading /proc), *journal* and *rest* are means.
`)
	for _, p := range k.passes {
		r.printf("\n%s, %d other mounts, %d table lines, %d processes:\n", count(p.pods, "Pod"), p.others, p.table, p.processes)
		r.table("Reconcile", "took", "mount calls", "processes", "journal", "rest", "allocations", "kB allocated", "whole tables read", "containers' tables read", "status writes")
		for _, s := range p.sorts {
			n := len(s.took)
			each := func(d time.Duration) string { return fmt.Sprintf("%.0f", us(d/time.Duration(n))) }
			rest := s.took.sum()
			for _, d := range s.spent {
				rest -= d
			}
			r.row(s.name, s.took.micros(), each(s.spent[partMounts]), each(s.spent[partProcesses]), each(s.spent[partJournal]), each(rest+s.spent[partStatus]),
				s.allocs/uint64(n), fmt.Sprintf("%.0f", float64(s.bytes)/float64(n)/1e3),
				fmt.Sprintf("%.1f", float64(s.lists)/float64(n)), fmt.Sprintf("%.1f", float64(s.containers)/float64(n)), fmt.Sprintf("%.1f", float64(s.patches)/float64(n)))
		}
	}
	r.printf("\n%d measurements per row.\n", passesEach)
}

func (r *report) latency(a apiResult) {
	r.printf(`
## From the annotation

Milliseconds from patching the grant. Agent, API server and etcd (without fsync) share the cores.

- *bare*: a process that reports a status without mounting.
- *visible*: the container sees the file.
- *ready*: a watcher receives the status.
- *first*, *next*: a Pod's first mount, and one more.
`)
	r.table("Pods", "bare", "first visible", "first ready", "ready / bare", "next visible", "next ready", "ready / bare")
	for _, l := range append(a.latencies[:len(a.latencies):len(a.latencies)], a.full) {
		where := fmt.Sprint(l.pods)
		if l.others > 0 {
			where += fmt.Sprintf(", %d mounts on the node", a.filledTable)
		}
		r.row(where, l.bare.millis(), l.visible.millis(), l.ready.millis(), l.ready.over(l.bare),
			l.nextVisible.millis(), l.nextReady.millis(), l.nextReady.over(l.bare))
	}
	r.printf("\n%d sequential grants per row; %d among %d mounts.\n", turns, sweepTurns, fullMounts)

	r.printf("\nConcurrent grants:\n")
	r.table("What", "measured", "bare", "ready", "ready / bare")
	r.row(fmt.Sprintf("%d Pods, one mount each", atOncePods), "each Pod", a.atOnce.bare.millis(), a.atOnce.ready.millis(), a.atOnce.ready.over(a.atOnce.bare))
	r.row(fmt.Sprintf("%d Pods, one mount each", atOncePods), "until the last", a.atOnce.bareAll.millis(), a.atOnce.readyAll.millis(), a.atOnce.readyAll.over(a.atOnce.bareAll))
	r.row(fmt.Sprintf("one Pod, %d mounts", setSize), "the Pod", a.setBare.millis(), a.set.millis(), a.set.over(a.setBare))
	r.printf("\n%d rounds with many Pods, %d with one. The agent is limited to 50 QPS, burst 100.\n", rounds, setRounds)
	r.printf(`
%d changes to one Pod caused %d accepted status patches and %d conflicts.
`, a.changes, a.patches, a.patchesRefused)
}

func (r *report) process(a apiResult) {
	r.printf(`
## The process

RSS of the agent, in MB.
`)
	r.table("When", "now", "peak")
	row := func(when string, m memory) { r.row(when, mb(m.now), mb(m.peak)) }
	row("started, no Pod on the node", a.idle)
	row(fmt.Sprintf("after %d grants on %s", a.grants, count(a.latencies[len(a.latencies)-1].pods, "Pod")), a.many)
	row(fmt.Sprintf("%d mounts on the node, %d of them grants, after a resync", a.filledTable, a.filledGrants), a.filled)
	row("after a kill and restart", a.restarted)
	r.printf(`
- %.1f s of CPU per 1,000 grants, including their release.
- After a kill with %d grants on %d Pods, the next grant was ready in %d ms.
`, a.cpu.Seconds()*1000/float64(a.grants), a.filledGrants, a.restartedPods, a.restartedWithin.Milliseconds())
}

func (r *report) repositories(fetches []fetched, a apiResult) {
	r.printf(`
## A repository

Fetching one commit from a local https server, in milliseconds: median (maximum). Each row builds on the previous one.

- *clone*: %[1]sgit clone --depth 1%[1]s.
- *verified*: adds %[1]stransfer.fsckObjects%[1]s.
- *settings*: adds the agent's other git settings.
- *by hand*: the agent's five git commands instead of a clone. The last reads every file again, to refresh the index.
- *checkout*: adds confinement, inspection and chown.
`, "`")
	for _, f := range fetches {
		r.printf("\n%s; %.3g MB transferred; %d rounds:\n", f.repository, float64(f.packed)/1e6, len(f.clone))
		r.table("Method", "took", "relative to clone", "relative to previous")
		r.row("clone", f.clone.few(), "", "")
		above := f.clone
		for _, way := range []struct {
			name string
			took samples
		}{{"verified", f.verified}, {"settings", f.set}, {"by hand", f.byHand}, {"checkout", f.checkout}} {
			r.row(way.name, way.took.few(), fmt.Sprintf("%.2f", ratio(way.took.p50(), f.clone.p50())), fmt.Sprintf("%.2f", ratio(way.took.p50(), above.p50())))
			above = way.took
		}
	}
	r.printf(`
Grant to ready when ten Pods in turn are granted one new commit:
`)
	r.table("Repository", "rounds", "bare", "first Pod", "tenth Pod", "first / tenth", "tenth / bare")
	for _, s := range a.sharing {
		r.row(s.repository, len(s.first), s.bare.few(), s.first.few(), s.tenth.few(),
			fmt.Sprintf("**%.1f**", ratio(s.first.p50(), s.tenth.p50())), fmt.Sprintf("%.2f", ratio(s.tenth.p50(), s.bare.p50())))
	}
	r.printf("\nEach commit was fetched once.\n")
}

func count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}
