package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Errors of Offline.
var (
	// ErrNoAgent means that no agent has ever used the root directory.
	ErrNoAgent = errors.New("no agent has kept a journal here")
	// ErrNotShared means that unmounts in this mount namespace would not propagate to the node.
	ErrNotShared = errors.New("not on a shared mount in this mount namespace, so unmounts here would not reach the node")
	// ErrUnknownPod means that the Pod has neither a record nor mounts on this node.
	ErrUnknownPod = errors.New("this node has no record or mounts of the Pod")
	// ErrInUse means that the Pod is running.
	ErrInUse = errors.New("the Pod has running processes, which would lose their mounts")
	// ErrProcessesUnknown means that the Pod may be running.
	ErrProcessesUnknown = errors.New("cannot determine whether the Pod has running processes")
)

// Offline releases Pods on a node whose agent is not running, exactly as the agent would after
// their deletion. No agent can start on the node while it is open.
type Offline struct {
	agent *Agent
}

// OpenOffline opens an agent's directories. From cfg it needs Root, Kubelet, BootID, Mounters, Table,
// Processes, Budget, Metrics, Clock, Log and Policy.VolumeName. It uses no API server, starts no
// mounter and probes no storage. It may return ErrNoAgent, ErrNotShared or journal.ErrLocked.
func OpenOffline(ctx context.Context, cfg Config) (*Offline, error) {
	// New would create the directory, and a mistyped path would then look like an agent's.
	if _, err := os.Stat(cfg.journalDir()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoAgent, err)
	}
	cfg.API = emptyAPI{}
	a, err := New(ctx, cfg)
	if err != nil {
		return nil, err
	}
	o := &Offline{agent: a}
	loadErr := o.load()
	retainedErr := a.loadRetained(ctx)
	if err := errors.Join(loadErr, retainedErr); err != nil {
		a.Close()
		return nil, err
	}
	return o, nil
}

// Close unlocks the journal, so that an agent can start.
func (o *Offline) Close() { o.agent.Close() }

// load registers every Pod that has a record or a mount. It modifies nothing.
func (o *Offline) load() error {
	a := o.agent
	table, err := a.cfg.Table.List()
	if err != nil {
		return fmt.Errorf("reading the mount table: %w", err)
	}
	for _, dir := range []string{a.cfg.Root, a.cfg.Kubelet} {
		if !mnt.IsShared(table, dir) {
			return fmt.Errorf("%s is %w", dir, ErrNotShared)
		}
	}
	records, err := a.cfg.Journal.Read()
	if err != nil {
		a.cfg.Log.Warn("some records cannot be read: those Pods are known only by their mounts", "error", err)
	}
	if err := a.loadPods(records); err != nil {
		return err
	}
	// A publication blocks kubelet even if its tree and its record are lost.
	kubeletPods := path.Join(a.cfg.Kubelet, "pods") + "/"
	for _, m := range table {
		uid, _, _ := strings.Cut(strings.TrimPrefix(m.Point, kubeletPods), "/")
		isPodVolume := journal.ValidUID(uid) && m.Point == a.trees.Tree(uid).VolumePath()
		if isPodVolume && m.Source == mnt.TreeSource {
			a.pods.add(uid)
		}
	}
	return nil
}

// Pods returns the Pods that have a record or a mount, sorted by namespace, name and UID. The
// namespace and name are empty for a Pod without a record.
func (o *Offline) Pods() []plan.Ref {
	var refs []plan.Ref
	for _, s := range o.agent.pods.all() {
		refs = append(refs, s.ref)
	}
	slices.SortFunc(refs, func(x, y plan.Ref) int {
		return slices.Compare([]string{x.Namespace, x.Name, x.UID}, []string{y.Namespace, y.Name, y.UID})
	})
	return refs
}

// Recovery is the result of Offline.Recover.
type Recovery struct {
	Pod plan.Ref
	// Unmounted are the mounts that were unmounted.
	Unmounted []nodeview.Mount
	// Held are unmounted mounts that a process may still use.
	Held []nodeview.Held
	// Remaining are the mount points that are still mounted and keep kubelet from removing the volume.
	Remaining []string
}

// Recover releases the Pod with this UID: it unmounts each grant, then the publication, then the
// tree, and removes directories only with rmdir. It is idempotent. The Recovery is valid even if
// there is an error.
//
// Recover returns ErrUnknownPod, ErrInUse or ErrProcessesUnknown (the last two only without force),
// or the error of an unmount.
func (o *Offline) Recover(ctx context.Context, uid string, force bool) (Recovery, error) {
	a := o.agent
	s := a.pods.get(uid)
	if s == nil {
		return Recovery{Pod: plan.Ref{UID: uid}}, ErrUnknownPod
	}
	rec := Recovery{Pod: s.ref}
	if err := o.checkNotRunning(uid); err != nil && !force {
		return rec, err
	}
	table, err := a.cfg.Table.List()
	if err != nil {
		return rec, fmt.Errorf("reading the mount table: %w", err)
	}
	s.mu.Lock()
	a.newReconciler(s, plan.Pod{}).adopt(ctx, table)
	before := s.record().Mounts
	s.mu.Unlock()
	slices.SortFunc(before, func(x, y journal.Entry) int { return strings.Compare(x.Target, y.Target) })
	_, releaseErr := a.Reconcile(ctx, uid)
	after := s.record()
	for _, e := range before {
		if after.Find(e.Target) == nil {
			rec.Unmounted = append(rec.Unmounted, mountView(e))
		}
	}
	rec.Held = heldViews(after.Held)
	rec.Remaining, err = o.remainingMounts(uid)
	return rec, errors.Join(releaseErr, err)
}

// checkNotRunning returns nil only if the Pod certainly has no processes.
func (o *Offline) checkNotRunning(uid string) error {
	if err := o.checkPIDNamespace(); err != nil {
		return fmt.Errorf("%w: %w", ErrProcessesUnknown, err)
	}
	running, err := o.agent.cfg.Processes.HasProcesses(uid)
	switch {
	case running:
		return ErrInUse
	case err != nil:
		return fmt.Errorf("%w: %w", ErrProcessesUnknown, err)
	}
	return nil
}

// checkPIDNamespace returns an error unless this process is in the last agent's PID namespace.
func (o *Offline) checkPIDNamespace() error {
	own, err := os.Readlink(pidNamespacePath)
	if err != nil {
		return fmt.Errorf("identifying this process's PID namespace: %w", err)
	}
	ofAgent, err := o.agent.cfg.Journal.PIDNamespace()
	if err != nil {
		return err
	}
	if ofAgent != own {
		return fmt.Errorf("the agent ran in another PID namespace (%s) than this one (%s)", ofAgent, own)
	}
	return nil
}

// remainingMounts returns the Pod's mount points from a fresh mount table, independently of what
// the release reported.
func (o *Offline) remainingMounts(uid string) ([]string, error) {
	table, err := o.agent.cfg.Table.List()
	if err != nil {
		return nil, fmt.Errorf("reading the mount table after the release: %w", err)
	}
	t := o.agent.trees.Tree(uid)
	volume := t.VolumePath()
	var points []string
	for _, m := range table {
		isPublication := m.Point == volume && m.Source == mnt.TreeSource
		inVolume := m.Point != volume && mnt.Within(volume, m.Point)
		if mnt.Within(t.Path(), m.Point) || isPublication || inVolume {
			points = append(points, m.Point)
		}
	}
	return points, nil
}

// emptyAPI is an API in which every Pod has been deleted.
type emptyAPI struct{}

func (emptyAPI) Pod(string) (plan.Pod, bool) { return plan.Pod{}, false }
func (emptyAPI) LivePod(context.Context, plan.Ref) (plan.Pod, bool, error) {
	return plan.Pod{}, false, nil
}

func (emptyAPI) WriteStatus(context.Context, plan.Pod, *string) error { return ErrPodNotFound }

func (emptyAPI) WriteWorkspaceReports(context.Context, plan.Pod, *string) error {
	return ErrPodNotFound
}

func (emptyAPI) Enqueue(string) {}
