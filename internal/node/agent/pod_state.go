package agent

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// podState is all that the agent knows about one Pod. mu guards every field except those of
// podSummary, and is held for a whole reconcile.
type podState struct {
	mu  sync.Mutex
	ref plan.Ref

	mounts      mountSet
	tree        *tree.Tree
	held        heldState
	root        rootState
	request     requestState
	termination terminationState
	endNotices  endNotices // as of the last reconcile
	journal     journalState

	// treeStuck is true if the Pod has no processes left but its publication cannot be unmounted.
	treeStuck bool
	// treeSeenBy holds the IDs of the running containers that are known not to have started before the
	// tree was published.
	treeSeenBy []string
	// saves holds the last requested save of each workspace, by the ID of its copy.
	saves map[string]*saveJob
	// entries are the entries of the last readable grant annotation. The status file is built from them.
	entries []requestEntry
	// secretVersions has those of the same entries, by target.
	secretVersions map[string]secretVersions
	// holderProblems is the last seen value of the annotation in which the controller reports why the
	// Pod's holders cannot start.
	holderProblems string
	// unreserved is the reason why the disk space that the Pod requests is not reserved, or "".
	unreserved string
	// user is the user that the Pod runs as, or nil if that is unknown.
	user *plan.User
	// ids is the mapping of the Pod's user namespace, once it has been read.
	ids mnt.IDMap
	// jobFinished wakes a reconcile that waits for the Pod's jobs.
	jobFinished chan struct{}
	// probed is true once this agent has probed the mounts that it adopted.
	probed bool
	// lastReconcile is the value of Agent.reconciles after the Pod's last reconcile.
	lastReconcile int64

	summary podSummary
}

// heldState lists the revoked mounts that a process of the Pod can still access.
type heldState struct {
	mounts []journal.Held
	// searchTook is the duration of the last search for those processes.
	searchTook time.Duration
	// cutOffFailingSince is zero unless the last attempt to cut off a copy has failed.
	cutOffFailingSince time.Time
}

// terminationState tracks a terminating Pod.
type terminationState struct {
	since    time.Time // when this agent first saw the Pod terminating
	exited   time.Time // when it first saw the ended Pod without processes, if it waits for its storage
	watching bool      // a goroutine is waiting for the Pod's processes to exit
}

// journalState holds the fields of the Pod's journal record that no other part of podState has, and
// whether the record on disk is current.
type journalState struct {
	bootID, node string
	dirty        bool // the last write failed
}

func newPodState(uid, bootID string, trees *tree.Node) *podState {
	return &podState{
		ref:         plan.Ref{UID: uid},
		tree:        trees.Tree(uid),
		journal:     journalState{bootID: bootID},
		saves:       map[string]*saveJob{},
		jobFinished: make(chan struct{}, 1),
	}
}

// record returns the Pod's journal record.
func (s *podState) record() *journal.Pod {
	j := &journal.Pod{
		BootID: s.journal.bootID, Node: s.journal.node, UID: s.ref.UID, Namespace: s.ref.Namespace, Name: s.ref.Name,
		Tree: s.tree.Mount, Publication: s.tree.Publication, StaleDevices: s.tree.StaleDevices, Held: s.held.mounts,
	}
	for _, m := range s.mounts.inJournal() {
		j.Mounts = append(j.Mounts, m.entry)
	}
	return j
}

// restore loads the Pod's state from its journal record.
func (s *podState) restore(j *journal.Pod) {
	s.ref = j.Ref()
	s.journal.bootID, s.journal.node = j.BootID, j.Node
	s.tree.Mount, s.tree.Publication, s.tree.StaleDevices = j.Tree, j.Publication, j.StaleDevices
	s.held.mounts = j.Held
	for _, m := range s.mounts.inJournal() {
		if j.Find(m.target) == nil {
			m.lost()
		}
	}
	for _, e := range j.Mounts {
		order := s.mounts.nextOrder()
		s.mounts.get(e.Target).adopt(e, order)
	}
}

// attachment describes a mount to its mounter. e.Record must not be nil.
func (s *podState) attachment(e journal.Entry) delivery.Attachment {
	return delivery.Attachment{
		Pod: s.ref, Target: e.Target, Identity: e.Identity, Record: *e.Record,
		Secret: s.secretRef(e.Identity), Holder: e.Holder, Copy: e.Copy, CacheKey: e.CacheKey,
	}
}

// secretRef returns the Secret that a grant names. Its Name is "" if the grant names none.
func (s *podState) secretRef(id plan.Identity) secret.Ref {
	return secret.Ref{Namespace: s.ref.Namespace, PodUID: s.ref.UID, PodName: s.ref.Name, Name: id.Secret}
}

// mountSet holds the state of each target of a Pod. The zero value is empty.
type mountSet struct {
	byTarget  map[string]*mountState
	lastOrder int
}

// get returns the state of a target. An unknown target starts in phaseUnmounted.
func (s *mountSet) get(target string) *mountState {
	m := s.byTarget[target]
	if m == nil {
		if s.byTarget == nil {
			s.byTarget = map[string]*mountState{}
		}
		m = &mountState{target: target}
		s.byTarget[target] = m
	}
	return m
}

// nextOrder returns the position for a new journal entry.
func (s *mountSet) nextOrder() int {
	s.lastOrder++
	return s.lastOrder
}

// filter returns the states that match, in the order of the journal and then by target.
func (s *mountSet) filter(match func(*mountState) bool) []*mountState {
	var out []*mountState
	for _, m := range s.byTarget {
		if match(m) {
			out = append(out, m)
		}
	}
	slices.SortFunc(out, func(a, b *mountState) int {
		return cmp.Or(cmp.Compare(a.order, b.order), cmp.Compare(a.target, b.target))
	})
	return out
}

func (s *mountSet) all() []*mountState       { return s.filter(func(*mountState) bool { return true }) }
func (s *mountSet) inJournal() []*mountState { return s.filter((*mountState).inJournal) }
func (s *mountSet) attached() []*mountState  { return s.filter((*mountState).isAttached) }

func (s *mountSet) withJob() []*mountState {
	return s.filter(func(m *mountState) bool { return m.job != nil })
}

func (s *mountSet) withFailure() []*mountState {
	return s.filter(func(m *mountState) bool { return m.failure != nil })
}

// count returns the number of journal entries, which is what the limits on mounts apply to.
func (s *mountSet) count() int { return len(s.inJournal()) }

// targets returns the targets of all journal entries.
func (s *mountSet) targets() []string {
	var out []string
	for _, m := range s.inJournal() {
		out = append(out, m.target)
	}
	return out
}

// prune drops the states that hold no information.
func (s *mountSet) prune() {
	maps.DeleteFunc(s.byTarget, func(_ string, m *mountState) bool { return m.isEmpty() })
}
