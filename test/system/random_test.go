package system_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/soak"
)

// The values that the random edits choose from. There are few, so that edits often bring a copy back.
var (
	randomUsers    = []string{"ada", "bob"}
	randomTargets  = []string{"work", "typo"}
	randomBases    = []string{baseEmpty, baseDataset, baseSnapshot}
	randomTeams    = []string{"red", "blue"}
	randomPods     = []string{"one", "two"}
	randomBindings = []string{"a", "b", "c"}
)

const (
	baseEmpty, baseDataset, baseSnapshot = "empty", "dataset", "snapshot" // the snapshot is of an empty base

	changePrefix = "change-"
)

// request is a mount as the model sees it.
type request struct{ target, user, base string }

// modelBinding selects Pods by their name or their team.
type modelBinding struct {
	user, pods string
	bases      map[string]string // by target
}

// modelCopy is a writable copy that the test has seen mounted, and what it has written there.
type modelCopy struct {
	id        string
	files     []string // sorted
	discarded bool
}

type modelPod struct {
	*cowPod
	team   string
	copies map[request]*modelCopy
}

// model predicts what each Pod may mount, and what each copy contains.
type model struct {
	*edited
	rand     *rand.Rand
	bindings map[string]modelBinding
	pods     map[string]*modelPod
	denied   map[request]bool // without a target
	undo     []func()         // see remember
	returned int              // how often a copy was found with its changes after it had been unmounted
	mounted  map[*modelCopy]bool
}

// randomEdits checks that a copy's changes are lost only by a discard or the Pod's end, and never reach another
// user, or one who may not mount the base. NODE_MOUNTS_SEED repeats the edits of a run, but not their timing.
func randomEdits(t *testing.T, c *cluster) {
	seed, steps := soak.Seed(t), soak.Size(18, 500)
	m := &model{
		edited: newEdited(t, c), rand: rand.New(rand.NewPCG(seed, 0)),
		bindings: map[string]modelBinding{}, pods: map[string]*modelPod{}, denied: map[request]bool{},
	}
	for i, name := range randomPods {
		m.pods[name] = &modelPod{m.runPod(name, randomTeams[i]), randomTeams[i], map[request]*modelCopy{}}
	}
	for _, user := range randomUsers {
		m.applyPolicy(user, m.denied)
	}
	for _, name := range randomBindings {
		m.editBinding(name)
	}
	for step := range steps {
		m.check(step)
		undo := m.undo
		m.undo = nil
		for _, restore := range slices.Backward(undo) {
			if m.rand.IntN(3) > 0 { // most edits turn out to be mistakes
				restore()
			}
		}
		for range 1 + m.rand.IntN(4) {
			m.edit()
		}
	}
	m.check(steps)
	t.Logf("%d times, an unmounted copy came back with its changes", m.returned)
	if m.returned == 0 && seed == 1 {
		t.Error("the edits of the default seed are too weak")
	}
	for _, p := range m.pods {
		p.delete()
	}
}

func pick[T any](m *model, values []T) T { return values[m.rand.IntN(len(values))] }

// edit makes one random change, and does not wait for its effect.
func (m *model) edit() {
	name, pod := pick(m, randomBindings), m.pods[pick(m, randomPods)]
	switch n := m.rand.IntN(24); {
	case n < 7:
		m.remember(name)
		m.editBinding(name)
	case n < 9:
		m.remember(name)
		m.deleteBinding(name)
		delete(m.bindings, name)
	case n < 11: // kubectl replace --force
		m.deleteBinding(name)
		if b, exists := m.bindings[name]; exists {
			m.applyBinding(name, b)
		}
	case n < 13:
		pod.team = pick(m, randomTeams)
		m.t.Logf("move %s to the team %s", pod.name, pod.team)
		m.label(pod.cowPod, pod.team, m.rand.IntN(3) > 0)
	case n < 15:
		access := request{user: pick(m, randomUsers), base: pick(m, []string{baseEmpty, baseDataset})}
		wasDenied := m.denied[access]
		clear(m.denied)
		m.denied[access] = !wasDenied
		for _, user := range randomUsers {
			m.applyPolicy(user, m.denied)
		}
	case n < 18:
		m.discardOneOf(pod)
	case n < 19:
		m.toggleSnapshot()
	case n < 20:
		m.start()
		pod.delete()
		pod.cowPod, pod.copies = m.runPod(pod.name, pod.team), map[request]*modelCopy{}
	case n < 22:
		m.killAgent()
	default:
		m.killController()
	}
}

// remember lets the next step restore a binding.
func (m *model) remember(name string) {
	if b, exists := m.bindings[name]; exists {
		m.undo = append(m.undo, func() {
			m.bindings[name] = b
			m.applyBinding(name, b)
		})
	}
}

// editBinding creates a binding, or changes one of its fields.
func (m *model) editBinding(name string) {
	b, exists := m.bindings[name]
	field := m.rand.IntN(4)
	if !exists || field == 0 {
		b.user = pick(m, randomUsers)
	}
	if !exists || field == 1 {
		b.pods = pick(m, slices.Concat(randomPods, randomTeams))
	}
	if !exists || field > 1 {
		b.bases = map[string]string{}
		for range 2 {
			b.bases[pick(m, randomTargets)] = pick(m, randomBases)
		}
	}
	m.bindings[name] = b
	m.applyBinding(name, b)
}

// discardOneOf asks for a discard in the name of any user, which must have no effect unless the copy is theirs.
func (m *model) discardOneOf(p *modelPod) {
	keys := slices.SortedFunc(maps.Keys(p.copies), func(a, b request) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	if len(keys) == 0 {
		return
	}
	key, user := pick(m, keys), pick(m, randomUsers)
	c := p.copies[key]
	c.discarded = c.discarded || user == key.user
	m.requestDiscard(p.cowPod, user, c.id)
}

// candidates returns what may be mounted at a target of a Pod, and whether one of them must be.
func (m *model) candidates(p *modelPod, target string) (allowed []request, required bool) {
	for _, b := range m.bindings {
		r := request{target, b.user, b.bases[target]}
		access := request{user: b.user, base: strings.Replace(r.base, baseSnapshot, baseEmpty, 1)}
		if r.base == "" || b.pods != p.name && b.pods != p.team || m.denied[access] {
			continue
		}
		c := p.copies[r]
		allowed, required = append(allowed, r), required || r.base != baseSnapshot || m.snapshot != nil || c != nil && !c.discarded
	}
	return allowed, required
}

// requestAt returns what a grant has at a target.
func requestAt(set grant.Set, target string) (r request, granted bool) {
	i := slices.IndexFunc(set.Mounts, func(m grant.Mount) bool { return m.Target == target })
	if i < 0 {
		return request{}, false
	}
	entry := set.Mounts[i]
	r = request{target: target, base: baseEmpty}
	for _, user := range randomUsers {
		if (v1alpha1.Access{User: user}).UserID() == entry.User {
			r.user = user
		}
	}
	switch {
	case entry.Snapshot != "":
		r.base = baseSnapshot
	case entry.Kind == grant.KindSharedFolder:
		r.base = baseDataset
	}
	return r, true
}

// unsettled returns what a Pod still waits for, or "".
func (m *model) unsettled(p *modelPod, set grant.Set, status grant.Status) string {
	if status.Hash != set.Hash || status.State != grant.StateReady || !slices.Contains(status.Mounted, m.barrier) {
		return fmt.Sprintf("the status is %+v", status)
	}
	for _, target := range randomTargets {
		allowed, required := m.candidates(p, target)
		if r, granted := requestAt(set, target); granted && !slices.Contains(allowed, r) || !granted && required {
			return fmt.Sprintf("%s has %v, and not one of %v", target, r, allowed)
		}
	}
	for key, c := range p.copies {
		if c.discarded && hasCopy(status, c.id) {
			return fmt.Sprintf("the copy %v is not discarded", key)
		}
	}
	return ""
}

func hasCopy(status grant.Status, id string) bool {
	return slices.ContainsFunc(status.Copies, func(c grant.Copy) bool { return c.ID == id })
}

// check waits until all edits have taken effect, compares each Pod with the model, and changes its mounted copies.
func (m *model) check(step int) {
	for _, name := range randomPods {
		m.label(m.pods[name].cowPod, m.pods[name].team, true)
	}
	m.raiseBarrier(step)
	if m.rand.IntN(6) == 0 { // while it is busy
		eventually(m.t, "the grant", func() string {
			set, _ := m.pods[randomPods[0]].annotations()
			return unless(slices.Contains(set.Targets(), m.barrier), "it lacks the barrier")
		})
		m.killAgent()
		m.start()
	}
	wasMounted := m.mounted
	m.mounted = map[*modelCopy]bool{}
	for _, name := range randomPods {
		p := m.pods[name]
		var set grant.Set
		var status grant.Status
		eventually(m.t, fmt.Sprintf("%s in step %d", name, step), func() string {
			set, status = p.annotations()
			return m.unsettled(p, set, status)
		})
		p.mustHave(set.Mounts)
		maps.DeleteFunc(p.copies, func(_ request, c *modelCopy) bool { return c.discarded })
		for key, c := range p.copies {
			if !hasCopy(status, c.id) {
				m.t.Fatalf("step %d: %s has lost the copy %v", step, name, key)
			}
		}
		for _, target := range randomTargets {
			if r, granted := requestAt(set, target); granted {
				c := m.checkAndChange(p, r, status, step)
				m.mounted[c] = true
				if !wasMounted[c] && len(c.files) > 1 {
					m.returned++
				}
			}
		}
	}
}

// checkAndChange compares a mounted copy with the model, as the container sees it, and adds a file.
func (m *model) checkAndChange(p *modelPod, r request, status grant.Status, step int) *modelCopy {
	mounted, _ := status.MountedCopy(r.target)
	if p.copies[r] == nil {
		p.copies[r] = &modelCopy{id: mounted.ID}
	}
	c := p.copies[r]
	files, err := p.ctr.ReadDir(in + r.target)
	must(m.t, err)
	isOfSnapshot := slices.Contains(files, tracedDir)
	files = slices.DeleteFunc(files, func(name string) bool { return !strings.HasPrefix(name, changePrefix) })
	if slices.Sort(files); !slices.Equal(files, c.files) || mounted.ID != c.id || isOfSnapshot != (r.base == baseSnapshot) {
		m.t.Fatalf("step %d: %v in %s is the copy %s with %v (from the snapshot: %v), want %s with %v", step, r, p.name, mounted.ID, files, isOfSnapshot, c.id, c.files)
	}
	name := fmt.Sprintf("%s%04d-%s-%s-%s", changePrefix, step, p.name, r.user, r.base)
	p.write(r.target + "/" + name)
	c.files = append(c.files, name)
	return c
}
