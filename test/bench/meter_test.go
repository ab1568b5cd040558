package bench

import (
	"context"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

// part is something that a pass spends its time on.
type part int

const (
	partMounts    part = iota // calls on the mount table
	partProcesses             // looking through /proc
	partJournal               // records written
	partStatus                // the API
	parts
)

// meter adds up the time that is spent in what the agent is given. Calls of one
// part that overlap are counted as often as they are.
type meter struct {
	mu     sync.Mutex
	spent  [parts]time.Duration
	tables int64 // mount tables of containers that were read
}

// since is for a defer at the begin of a call.
func (m *meter) since(p part, began time.Time) {
	took := time.Since(began)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.spent[p] += took
}

// take returns what was spent, and how many tables were read, since the last call.
func (m *meter) take() (spent [parts]time.Duration, tables int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	spent, tables = m.spent, m.tables
	m.spent, m.tables = [parts]time.Duration{}, 0
	return spent, tables
}

type meteredTable struct {
	mnt.Table
	m *meter
}

func (t meteredTable) NewTree(on *beneath.Dir) (mnt.Record, error) {
	defer t.m.since(partMounts, time.Now())
	return t.Table.NewTree(on)
}

func (t meteredTable) Publish(tree, volume *beneath.Dir) (mnt.Record, error) {
	defer t.m.since(partMounts, time.Now())
	return t.Table.Publish(tree, volume)
}

func (t meteredTable) Clone(source *beneath.Dir, flags mnt.Flags) (mnt.Detached, error) {
	defer t.m.since(partMounts, time.Now())
	return t.Table.Clone(source, flags)
}

func (t meteredTable) Attach(m mnt.Detached, target *beneath.Dir) (mnt.Record, error) {
	defer t.m.since(partMounts, time.Now())
	return t.Table.Attach(m, target)
}

func (t meteredTable) Unmount(dir *beneath.Dir, name string, lazy bool) error {
	defer t.m.since(partMounts, time.Now())
	return t.Table.Unmount(dir, name, lazy)
}

func (t meteredTable) Stat(dir *beneath.Dir) (mnt.DirInfo, error) {
	defer t.m.since(partMounts, time.Now())
	return t.Table.Stat(dir)
}

type meteredProcesses struct {
	agent.Processes
	m *meter
}

func (p meteredProcesses) List(uid string) ([]procs.Process, error) {
	defer p.m.since(partProcesses, time.Now())
	return p.Processes.List(uid)
}

func (p meteredProcesses) HasProcesses(uid string) (bool, error) {
	defer p.m.since(partProcesses, time.Now())
	return p.Processes.HasProcesses(uid)
}

func (p meteredProcesses) ListCached(uid string) []procs.Process {
	defer p.m.since(partProcesses, time.Now())
	return p.Processes.ListCached(uid)
}

func (p meteredProcesses) Mounts(of procs.Process) ([]mnt.Mount, error) {
	defer p.m.since(partProcesses, time.Now())
	p.m.mu.Lock()
	p.m.tables++
	p.m.mu.Unlock()
	return p.Processes.Mounts(of)
}

func (p meteredProcesses) FindUses(ctx context.Context, ps []procs.Process, devs map[mnt.Dev]bool, shown map[int]bool) ([]procs.Use, error) {
	defer p.m.since(partProcesses, time.Now())
	return p.Processes.FindUses(ctx, ps, devs, shown)
}

type meteredJournal struct {
	agent.Journal
	m *meter
}

func (j meteredJournal) Save(p *journal.Pod) error {
	defer j.m.since(partJournal, time.Now())
	return j.Journal.Save(p)
}

type meteredAPI struct {
	agent.API
	m *meter
}

func (a meteredAPI) WriteStatus(ctx context.Context, pod plan.Pod, ready *string) error {
	defer a.m.since(partStatus, time.Now())
	return a.API.WriteStatus(ctx, pod, ready)
}
