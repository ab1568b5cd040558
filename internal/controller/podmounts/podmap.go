package podmounts

import (
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// podMap holds one value per Pod. A Pod that is recreated under the same name does not inherit it.
// One reconciler writes it and any may read it, so stored values must not be modified.
type podMap[T any] struct {
	mu     sync.Mutex // guards values; no other lock is taken under it
	values map[types.NamespacedName]podValue[T]
}

type podValue[T any] struct {
	uid   types.UID
	value T
}

func (m *podMap[T]) get(p *corev1.Pod) (value T, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if v := m.values[client.ObjectKeyFromObject(p)]; v.uid == p.UID {
		return v.value, true
	}
	return value, false
}

func (m *podMap[T]) set(p *corev1.Pod, value T) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.values == nil {
		m.values = map[types.NamespacedName]podValue[T]{}
	}
	m.values[client.ObjectKeyFromObject(p)] = podValue[T]{p.UID, value}
}

// find returns the names of the Pods whose value matches.
func (m *podMap[T]) find(matches func(T) bool) (pods []types.NamespacedName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, v := range m.values {
		if matches(v.value) {
			pods = append(pods, name)
		}
	}
	return pods
}

func (m *podMap[T]) delete(pod types.NamespacedName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.values, pod)
}
