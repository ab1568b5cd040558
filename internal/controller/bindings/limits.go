package bindings

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	// maxAuthorMounts is how many mounts of one author are evaluated for a Pod. Each of their objects' statuses
	// evaluates them all.
	maxAuthorMounts = 128
	// limitRetryInterval is how often a refused copy is retried without an event. A reservation ends without one.
	limitRetryInterval = 30 * time.Second
)

// withinBound returns an object, or only its mounts that the Pod has if its author has asked for too many. It
// returns nil if none remains. asked counts the mounts by user, and targets are those that the Pod has from the object.
func (d *desiredState) withinBound(o *v1alpha1.MountBinding, targets []string, asked map[string]int) *v1alpha1.MountBinding {
	if o.Spec.Author == nil {
		return o
	}
	if user := o.Spec.UserID(); asked[user] < maxAuthorMounts {
		asked[user] += max(len(o.Spec.Mounts)+len(o.Spec.Attachments), len(targets), 1) - len(targets)
		return o
	}
	if len(targets) == 0 || len(targets) < len(o.Spec.Mounts)+len(o.Spec.Attachments) {
		d.ignored = append(d.ignored, o.UID)
	}
	if len(targets) == 0 {
		return nil
	}
	o = o.DeepCopy()
	o.Spec.Mounts = slices.DeleteFunc(o.Spec.Mounts, func(m v1alpha1.Mount) bool { return !slices.Contains(targets, m.Target) })
	o.Spec.Attachments = slices.DeleteFunc(o.Spec.Attachments, func(a v1alpha1.Attachment) bool { return !slices.Contains(targets, a.Target) })
	return o
}

// charges is the content of the annotation Names.Charges: the bytes of a Pod's copies, by user and grant.Mount.CopyKey.
// It is written with the grant, because that write removes the status, which lists the unmounted copies.
type charges map[string]map[string]int64

func (c charges) raise(user, key string, bytes int64) {
	if user == "" || user == (v1alpha1.Access{}).UserID() {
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

func (s *shared) recordedCharges(pod *corev1.Pod) charges {
	var c charges
	if podinfo.IsFinished(pod) || json.Unmarshal([]byte(pod.Annotations[s.Names.Charges]), &c) != nil || c == nil {
		return charges{}
	}
	return c
}

func (s *shared) chargedUsers(pod client.Object) []string {
	return slices.Collect(maps.Keys(s.recordedCharges(pod.(*corev1.Pod))))
}

// chargesOf returns the copies that a Pod may have, with those of further entries.
func (s *shared) chargesOf(pod *corev1.Pod, forks []forkRecord, entries ...grant.Mount) charges {
	unpacked := map[string]int64{}
	for _, f := range forks {
		unpacked[string(f.Snapshot.UID)] = f.Snapshot.Status.TotalBytes
	}
	c := s.recordedCharges(pod)
	if status, upToDate := s.agentStatus(pod); upToDate {
		recorded := c
		c = charges{}
		for _, kept := range status.Copies {
			if _, taken := c[kept.User][kept.Key]; taken { // by a copy of the same tag of an image
				kept.Key = kept.ID
			}
			c.raise(kept.User, kept.Key, kept.Size+max(unpacked[kept.SnapshotUID], s.baseBytes(pod, kept.Workspace)))
		}
		for _, m := range s.managedMounts(pod) { // a copy that was reset is not listed, but keeps its space for the next one
			if key := m.CopyKey(); m.Mode == grant.CopyOnWrite && c[m.User][key] == 0 {
				c.raise(m.User, key, recorded[m.User][key])
			}
		}
	}
	for _, m := range slices.Concat(s.managedMounts(pod), entries) {
		if m.Mode == grant.CopyOnWrite {
			fork, _ := grant.ParseObjectRef(m.Snapshot) // it has no UID if there is none
			c.raise(m.User, m.CopyKey(), m.Size+max(unpacked[fork.UID], s.baseBytes(pod, m.Workspace)))
		}
	}
	return c
}

// chargeCopy adds a desired copy to d.charges, and reports whether it may be mounted. One that exists always may,
// but it grows only if there is room.
func (s *shared) chargeCopy(ctx context.Context, pod *corev1.Pod, d *desiredState, m *desiredMount) bool {
	access := m.spec.object.Spec.Access
	if m.Mode != grant.CopyOnWrite || access.UserName() == "" {
		return true
	}
	if d.charges == nil {
		d.charges, d.room = s.chargesOf(pod, s.forksOf(pod)), map[string]int64{}
	}
	key, unpacked := m.CopyKey(), cmp.Or(m.spec.snapshot, &v1alpha1.MountSnapshot{}).Status.TotalBytes+s.baseBytes(pod, m.Workspace)
	charged, exists := d.charges[m.User][key]
	more, limit := m.Size+unpacked-charged, policy.Limits(m.spec.permission.policy, access).NodeDisk
	switch {
	case more <= 0 || podinfo.IsFinished(pod):
		return true
	case podinfo.IsTerminating(pod):
	case m.spec.permission.pending != "":
		d.problems = append(d.problems, m.spec.postponed(v1alpha1.ReasonInProgress, "waiting for "+m.spec.permission.pending))
	case limit == policy.Unlimited:
		d.charges.raise(m.User, key, charged+more)
		return true
	default:
		s.reservations.mu.Lock()
		here, elsewhere := d.charges.total(m.User), s.diskElsewhereLocked(ctx, pod, m.User)
		s.reservations.mu.Unlock()
		if here+elsewhere+more <= limit {
			d.charges.raise(m.User, key, charged+more)
			d.room[m.User] = limit - here - more
			return true
		}
		remedy := "this copy needs " + grant.FormatSize(policy.RoundUp(more)) + " more: ask for a smaller size, or discard other copies, which count even when they are unmounted"
		d.problems = append(d.problems, m.spec.problem(grant.CodeLimitExceeded,
			policy.Exceeded(access, "nodeDisk", grant.FormatSize(policy.RoundUp(here+elsewhere)), grant.FormatSize(limit), remedy)))
	}
	m.Size = max(charged-unpacked, grant.MinSize)
	for _, granted := range s.managedMounts(pod) {
		if granted.Mode == grant.CopyOnWrite && granted.CopyKey() == key {
			m.Size = granted.Size
		}
	}
	return exists
}

// reservations holds the charges that are being written, until the cache has another version of their Pod. The write
// is conditional on its version, so by then the cache has them, or the write has failed.
type reservations struct {
	mu    sync.Mutex // guards byPod; only the cache is read under it
	byPod map[reservationKey]int64
}

type reservationKey struct {
	pod           client.ObjectKey
	version, user string
}

// diskElsewhereLocked returns a user's bytes in the other Pods of a Pod's namespace.
func (s *shared) diskElsewhereLocked(ctx context.Context, pod *corev1.Pod, user string) (bytes int64) {
	byName := map[string]int64{}
	for key, reserved := range s.reservations.byPod { // first, so that the list is at least as new
		var cached corev1.Pod
		if s.client.Get(ctx, key.pod, &cached, readOnly) != nil || cached.ResourceVersion != key.version {
			delete(s.reservations.byPod, key)
		} else if key.user == user && key.pod.Namespace == pod.Namespace {
			byName[key.pod.Name] = reserved
		}
	}
	pods, _ := s.findPods(ctx, pod.Namespace, podsByUser, user) // reads only the cache
	for i := range pods {
		byName[pods[i].Name] = max(byName[pods[i].Name], s.recordedCharges(&pods[i]).total(user))
	}
	delete(byName, pod.Name)
	for _, size := range byName {
		bytes += size
	}
	return bytes
}

// reserve precedes the write of a desired state. It fails if another Pod has taken the room since that was computed.
func (s *shared) reserve(ctx context.Context, pod *corev1.Pod, d desiredState) bool {
	s.reservations.mu.Lock()
	defer s.reservations.mu.Unlock()
	if s.reservations.byPod == nil {
		s.reservations.byPod = map[reservationKey]int64{}
	}
	for user, room := range d.room {
		if s.diskElsewhereLocked(ctx, pod, user) > room {
			return false
		}
		key := reservationKey{client.ObjectKeyFromObject(pod), pod.ResourceVersion, user}
		s.reservations.byPod[key] = max(s.reservations.byPod[key], d.charges.total(user))
	}
	return true
}

// watchCharges makes b reconcile what mapObject returns for the limited objects of each user whose charges change.
func (s *shared) watchCharges(b *builder.Builder, mapObject handler.MapFunc) *builder.Builder {
	ifLimited := func(ctx context.Context, o client.Object) []ctrl.Request {
		if s.limitsOf(o.(*v1alpha1.MountBinding).Spec.Access).NodeDisk == policy.Unlimited {
			return nil
		}
		return mapObject(ctx, o)
	}
	return s.Pods.Watch(b, enqueue(func(ctx context.Context, pod client.Object) (requests []ctrl.Request) {
		for _, user := range s.chargedUsers(pod) {
			requests = append(requests, s.mapObjects(ctx, ifLimited, client.InNamespace(pod.GetNamespace()), client.MatchingFields{objectsByUser: user})...)
		}
		return requests
	}), s.ifChargesChange())
}

func (s *shared) ifChargesChange() predicate.Predicate {
	return predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool {
		before, after := e.ObjectOld.(*corev1.Pod), e.ObjectNew.(*corev1.Pod)
		return before.Annotations[s.Names.Charges] != after.Annotations[s.Names.Charges] || podinfo.IsFinished(before) != podinfo.IsFinished(after)
	}}
}

func (s *shared) limitsOf(a v1alpha1.Access) policy.Amounts {
	p, _ := s.policies.Get("", a.PolicyName()).(*v1alpha1.MountPolicy)
	return policy.Limits(p, a)
}
