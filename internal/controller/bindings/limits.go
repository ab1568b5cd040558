package bindings

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	// maxAuthorMounts is how many mounts of one author are evaluated for a Pod. The status of each of the author's
	// MountBindings evaluates them all, so the work grows with the square of their number.
	maxAuthorMounts = 128
	// limitRetryInterval is how often a refused copy is retried. The end of a reservation frees disk space, but causes
	// no event.
	limitRetryInterval = 30 * time.Second
)

// withinAuthorLimit applies maxAuthorMounts to a MountBinding. It returns the binding as it is while its author is below that
// limit. Otherwise it returns only the part that the Pod already has, which are the mounts at targets, or nil if there
// is none. counted has the number of mounts of each user so far, including all that the Pod has.
func (d *desiredState) withinAuthorLimit(o *v1alpha1.MountBinding, targets []string, counted map[string]int) *v1alpha1.MountBinding {
	if o.Spec.Author == nil {
		return o
	}
	user := o.Spec.UserID()
	requested := len(o.Spec.Mounts) + len(o.Spec.Attachments)
	if counted[user] < maxAuthorMounts {
		cost := max(requested, len(targets), 1) // A binding without mounts counts as one.
		counted[user] += cost - len(targets)
		return o
	}
	if len(targets) == 0 {
		d.ignored = append(d.ignored, o.UID)
		return nil
	}
	if len(targets) < requested {
		d.ignored = append(d.ignored, o.UID)
	}
	o = o.DeepCopy()
	o.Spec.Mounts = slices.DeleteFunc(o.Spec.Mounts, func(m v1alpha1.Mount) bool { return !slices.Contains(targets, m.Target) })
	o.Spec.Attachments = slices.DeleteFunc(o.Spec.Attachments, func(a v1alpha1.Attachment) bool { return !slices.Contains(targets, a.Target) })
	return o
}

// charges is the content of the annotation Names.Charges: the bytes that a Pod's copies count against the limit
// nodeDisk, by user and grant.Mount.CopyKey. The agent's status also lists the copies, but a new grant removes that
// status, and the unmounted copies would not count until the agent reports again.
type charges map[string]map[string]int64

// isNamedUser reports whether a user ID is that of an author or of a service's user. A MountBinding may have neither.
func isNamedUser(id string) bool {
	anonymous := v1alpha1.Access{}.UserID()
	return id != "" && id != anonymous
}

// raise makes the charge for a copy at least bytes. A copy without a user is not charged.
func (c charges) raise(user, key string, bytes int64) {
	if !isNamedUser(user) {
		return
	}
	if c[user] == nil {
		c[user] = map[string]int64{}
	}
	c[user][key] = max(c[user][key], bytes)
}

func (c charges) total(user string) (bytes int64) {
	for _, size := range c[user] {
		bytes += size
	}
	return bytes
}

func (c charges) encode() string {
	if len(c) == 0 {
		return ""
	}
	text, _ := json.Marshal(c) // cannot fail for this type
	return string(text)
}

// recordedCharges decodes a Pod's annotation. The result is never nil, and empty for a finished Pod, whose copies are
// deleted.
func (s *shared) recordedCharges(pod *corev1.Pod) charges {
	if podinfo.IsFinished(pod) {
		return charges{}
	}
	var recorded charges
	err := json.Unmarshal([]byte(pod.Annotations[s.Names.Charges]), &recorded)
	if err != nil || recorded == nil {
		return charges{}
	}
	return recorded
}

func (s *shared) chargedUsers(pod client.Object) []string {
	return slices.Collect(maps.Keys(s.recordedCharges(pod.(*corev1.Pod))))
}

// chargesOf returns the charges for all copies that a Pod may have once these entries are added to its grant. A copy is
// charged with a multiple of its size, and with the size of the snapshot that the node unpacks beneath it.
func (s *shared) chargesOf(pod *corev1.Pod, snapshots []snapshotRecord, entries ...grant.Mount) charges {
	snapshotBytes := map[string]int64{} // by store ID
	for _, record := range snapshots {
		snapshotBytes[record.Snapshot.Status.StoreID] = record.Snapshot.Status.DiskBytes
	}
	unpackedBytes := func(snapshotID, workspace string) int64 {
		return max(snapshotBytes[snapshotID], s.inheritedDiskBytes(pod, workspace))
	}
	recorded := s.recordedCharges(pod)
	result := recorded
	if status, upToDate := s.agentStatus(pod); upToDate {
		// The status shows which copies still exist, so it replaces the recorded charges.
		result = charges{}
		for _, c := range status.Copies {
			key := c.Key
			if _, taken := result[c.User][key]; taken { // Two copies have one key if the tag of their image has moved.
				key = c.ID
			}
			result.raise(c.User, key, grant.NodeDiskFactor*c.Size+unpackedBytes(c.SnapshotID, c.Workspace))
		}
		// A mounted copy that is being reset is not listed, but keeps its space for its replacement.
		for _, m := range s.managedMounts(pod) {
			if key := m.CopyKey(); m.Mode == grant.CopyOnWrite && result[m.User][key] == 0 {
				result.raise(m.User, key, recorded[m.User][key])
			}
		}
	}
	for _, m := range slices.Concat(s.managedMounts(pod), entries) {
		if m.Mode == grant.CopyOnWrite {
			snapshot, _ := grant.ParseObjectRef(m.Snapshot) // The ID is empty unless m starts from a snapshot.
			result.raise(m.User, m.CopyKey(), grant.NodeDiskFactor*m.Size+unpackedBytes(snapshot.ID, m.Workspace))
		}
	}
	return result
}

// chargeCopy adds a desired copy to d.charges, and reports whether it may be mounted. A copy that exists always may,
// but if it may not grow, m.Size is set back to its current size. Mounts that are no copies always may.
func (s *shared) chargeCopy(ctx context.Context, pod *corev1.Pod, d *desiredState, m *desiredMount) bool {
	if m.Mode != grant.CopyOnWrite || m.spec.object.Spec.UserName() == "" {
		return true
	}
	if d.charges == nil {
		d.charges = s.chargesOf(pod, s.snapshotsOf(pod))
		d.elsewhere = map[string]int64{}
		d.room = map[string]int64{}
	}
	unpacked := s.inheritedDiskBytes(pod, m.Workspace)
	if m.spec.snapshot != nil {
		unpacked += m.spec.snapshot.Status.DiskBytes
	}
	key := m.CopyKey()
	charged, exists := d.charges[m.User][key]
	growth := grant.NodeDiskFactor*m.Size + unpacked - charged
	if growth <= 0 || podinfo.IsFinished(pod) {
		return true
	}
	if s.admitGrowth(ctx, pod, d, *m, growth) {
		d.charges.raise(m.User, key, charged+growth)
		return true
	}
	m.Size = max((charged-unpacked)/grant.NodeDiskFactor, grant.MinSize)
	for _, granted := range s.managedMounts(pod) {
		if granted.Mode == grant.CopyOnWrite && granted.CopyKey() == key {
			m.Size = granted.Size
		}
	}
	return exists
}

// admitGrowth reports whether the user of a copy may take growth more bytes of node disk. If so, it records in d.room
// what remains for the user's other Pods. If not, it adds the reason to d.problems, unless the Pod is terminating.
func (s *shared) admitGrowth(ctx context.Context, pod *corev1.Pod, d *desiredState, m desiredMount, growth int64) bool {
	if podinfo.IsTerminating(pod) {
		return false
	}
	if pending := m.spec.permission.pending; pending != "" {
		d.problems = append(d.problems, m.spec.postponed(v1alpha1.ReasonInProgress, "waiting for "+pending))
		return false
	}
	access := m.spec.object.Spec.Access
	limit := policy.Limits(m.spec.permission.policy, access).NodeDisk
	here := d.charges.total(m.User)
	if _, known := d.elsewhere[m.User]; !known {
		s.growing.add(client.ObjectKeyFromObject(pod), m.User)
		d.elsewhere[m.User] = s.diskElsewhere(ctx, client.ObjectKeyFromObject(pod), m.User)
	}
	used := here + d.elsewhere[m.User]
	if used+growth <= limit {
		d.room[m.User] = limit - here - growth
		return true
	}
	remedy := "this copy needs " + grant.FormatSize(policy.RoundUp(growth)) + " more, since its size counts twice: ask for a smaller one, or discard other copies, which count even when they are unmounted"
	message := policy.Exceeded(access, "nodeDisk", grant.FormatSize(policy.RoundUp(used)), grant.FormatSize(limit), remedy)
	d.problems = append(d.problems, m.spec.problem(grant.CodeLimitExceeded, message))
	return false
}

// reservations holds the charges that are being written to a Pod and are not in the cache yet, so that two Pods that are
// reconciled together cannot both take a user's last bytes. A reservation ends when the cache has another version of
// its Pod. The write is conditional on the version, so by then the cache has the charges, or the write has failed.
type reservations struct {
	mu    sync.Mutex // guards byPod; only the cache is read under it
	byPod map[reservationKey]int64
}

type reservationKey struct {
	pod           client.ObjectKey
	version, user string
}

// diskElsewhere returns the bytes that are charged to a user, or reserved, in the other Pods of a Pod's namespace.
// It reads the user's Pods without the lock, which all users share. reserve repeats the sum under the lock.
func (s *shared) diskElsewhere(ctx context.Context, pod client.ObjectKey, user string) int64 {
	s.reservations.mu.Lock()
	reserved := s.reservedLocked(ctx, pod.Namespace, user)
	s.reservations.mu.Unlock()
	return s.sumOtherPods(ctx, pod, user, reserved)
}

// reservedLocked returns the bytes that are reserved for a user in a namespace, by the Pod's name, and drops ended
// reservations. The caller holds s.reservations.mu.
func (s *shared) reservedLocked(ctx context.Context, namespace, user string) map[string]int64 {
	byName := map[string]int64{}
	for key, reserved := range s.reservations.byPod {
		var cached corev1.Pod
		err := s.client.Get(ctx, key.pod, &cached, readOnly)
		if hasEnded := err != nil || cached.ResourceVersion != key.version; hasEnded {
			delete(s.reservations.byPod, key)
			continue
		}
		if key.user == user && key.pod.Namespace == namespace {
			byName[key.pod.Name] = reserved
		}
	}
	return byName
}

// sumOtherPods adds up a user's charges and reservations in the other Pods of a Pod's namespace. The reservations must
// be read first, so that the Pods in the cache have the charges of each reservation that has ended.
func (s *shared) sumOtherPods(ctx context.Context, pod client.ObjectKey, user string, reserved map[string]int64) (bytes int64) {
	byName := maps.Clone(reserved)
	pods, _ := s.findPods(ctx, pod.Namespace, podsByUser, user) // reads only the cache
	for i := range pods {
		recorded := s.recordedCharges(&pods[i]).total(user)
		byName[pods[i].Name] = max(byName[pods[i].Name], recorded)
	}
	delete(byName, pod.Name)
	for _, size := range byName {
		bytes += size
	}
	return bytes
}

// reserve records the charges of a desired state before it is written. It returns false if another Pod has taken the
// disk space since that state was computed.
func (s *shared) reserve(ctx context.Context, pod *corev1.Pod, d desiredState) bool {
	s.reservations.mu.Lock()
	defer s.reservations.mu.Unlock()
	if s.reservations.byPod == nil {
		s.reservations.byPod = map[reservationKey]int64{}
	}
	podKey := client.ObjectKeyFromObject(pod)
	for user, room := range d.room {
		reserved := s.reservedLocked(ctx, pod.Namespace, user)
		if s.sumOtherPods(ctx, podKey, user, reserved) > room {
			return false
		}
		key := reservationKey{podKey, pod.ResourceVersion, user}
		s.reservations.byPod[key] = max(s.reservations.byPod[key], d.charges.total(user))
	}
	return true
}

func (s *shared) limitsOf(a v1alpha1.Access) policy.Amounts {
	p, _ := s.policies.Get("", a.PolicyName()).(*v1alpha1.MountPolicy)
	return policy.Limits(p, a)
}
