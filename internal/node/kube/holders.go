package kube

import (
	"context"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Holders returns the node's holders in a namespace, from the informer cache.
func (c *Controller) Holders(namespace string) []holder.Pod {
	var holders []holder.Pod
	for _, informer := range c.pods {
		for _, obj := range informer.GetStore().List() {
			if p, ok := obj.(*corev1.Pod); ok && p.Namespace == namespace && podinfo.IsHolder(p) {
				holders = append(holders, podinfo.ReadHolder(p))
			}
		}
	}
	return holders
}

// WriteHolderDigest sets a holder's holder.DigestAnnotation.
func (c *Controller) WriteHolderDigest(ctx context.Context, namespace string, h holder.Pod, digest string) error {
	return c.annotate(ctx, plan.Pod{Namespace: namespace, Name: h.Name, UID: h.UID}, holder.DigestAnnotation, &digest)
}

// Changed returns a channel that is closed after the next change of the informer cache.
func (c *Controller) Changed() <-chan struct{} { return c.changes.next() }

// broadcast wakes any number of waiters. The zero value is ready to use.
type broadcast struct {
	mu      sync.Mutex // guards waiting
	waiting chan struct{}
}

func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting == nil {
		b.waiting = make(chan struct{})
	}
	return b.waiting
}

func (b *broadcast) notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting != nil {
		close(b.waiting)
		b.waiting = nil
	}
}
