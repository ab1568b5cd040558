package kube

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/panics"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// workers is how many Pods are reconciled at the same time.
	workers = 8

	// A Pod whose reconciliation fails is looked at again after backoffFirst,
	// then after twice as long each time, up to backoffLimit.
	initialBackoff = 100 * time.Millisecond
	maxBackoff     = 30 * time.Second

	uidIndex = "uid"
)

// Reconciler brings one Pod to what its annotations ask for.
type Reconciler interface {
	// Reconcile looks at the Pod with this UID. after > 0 asks for another look
	// then, whatever happens meanwhile; an error asks for one after the Pod's own
	// backoff. It is never called twice at the same time for one UID, and it is
	// called for Pods that are gone.
	Reconcile(ctx context.Context, uid string) (after time.Duration, err error)
}

// Config is what a Controller needs; Client, Node, Names, Volume and Log are
// required.
type Config struct {
	Client Client
	// Node is the name of this node: only its Pods are watched.
	Node string
	// Namespaces are watched one by one, so that a Role in each is enough. Empty watches all.
	Namespaces []string
	// Names are the annotations of grants and answers.
	Names grant.Names
	// Volume is the name of the gateway volume in a Pod.
	Volume string
	Log    *slog.Logger
}

// Controller watches the Pods of one node and hands each, by UID, to a
// Reconciler. Its methods may be called from any goroutine, before and during
// Run.
type Controller struct {
	cfg   Config
	pods  map[string]cache.SharedIndexInformer // by namespace; "" is all
	queue workqueue.TypedRateLimitingInterface[string]

	denials denialTracker
}

// New makes a Controller that watches nothing until Run. It fails when the
// configuration is incomplete.
func New(cfg Config) (*Controller, error) {
	switch {
	case cfg.Client == nil:
		return nil, errors.New("kube: no client")
	case cfg.Node == "":
		// An empty field selector would watch every Pod of the cluster, and
		// release what is not ours.
		return nil, errors.New("kube: no node name")
	case cfg.Names.Mounts == "" || cfg.Names.Ready == "":
		return nil, errors.New("kube: no annotation names")
	case cfg.Volume == "":
		return nil, errors.New("kube: no volume name")
	case cfg.Log == nil:
		return nil, errors.New("kube: no logger")
	}
	c := &Controller{
		cfg: cfg, pods: map[string]cache.SharedIndexInformer{},
		queue: workqueue.NewTypedRateLimitingQueue(
			workqueue.NewTypedItemExponentialFailureRateLimiter[string](initialBackoff, maxBackoff)),
	}
	if len(cfg.Namespaces) == 0 {
		c.cfg.Namespaces = []string{corev1.NamespaceAll}
	}
	for _, namespace := range c.cfg.Namespaces {
		informer, err := c.newInformer(namespace)
		if err != nil {
			return nil, fmt.Errorf("kube: prepare the watch of pods: %w", err)
		}
		c.pods[namespace] = informer
	}
	return c, nil
}

// Run watches the node's Pods and reconciles them until ctx ends; it returns nil
// then, after the passes in flight (which see ctx end) have returned. A
// Controller runs once. An API that cannot be reached is no error: Run goes on
// asking, and reconciles nothing before the first complete list of one namespace. It does
// not wait for the others: a namespace may have been deleted, and its Role with it.
func (c *Controller) Run(ctx context.Context, r Reconciler) error {
	var running sync.WaitGroup
	defer running.Wait()
	defer c.queue.ShutDown()
	synced := make(chan struct{}, len(c.pods))
	for namespace, informer := range c.pods {
		// Handlers only enqueue; what they enqueue waits for the workers, and those
		// for the sync.
		handled, err := informer.AddEventHandler(c.handler())
		if err != nil {
			return fmt.Errorf("kube: watch pods: %w", err)
		}
		// Not waited for: while the API is away the reflector sleeps up to 30 s without
		// looking at its context, and it holds nothing that has to be put away.
		go informer.RunWithContext(withLogger(ctx, c.cfg.Log))
		go func() {
			select {
			case <-ctx.Done():
			case <-handled.HasSyncedChecker().Done():
				c.cfg.Log.Info("watching the node's pods", "node", c.cfg.Node, "namespace", namespace, "pods", len(informer.GetStore().ListKeys()))
				synced <- struct{}{}
			}
		}()
	}
	select {
	case <-ctx.Done():
		return nil
	case <-synced:
	}
	for range workers {
		running.Go(func() {
			for c.processNextItem(ctx, r) {
			}
		})
	}
	<-ctx.Done()
	return nil
}

// processNextItem reconciles one Pod of the queue and tells whether to go on.
func (c *Controller) processNextItem(ctx context.Context, r Reconciler) bool {
	uid, down := c.queue.Get()
	if down {
		return false
	}
	defer c.queue.Done(uid)
	// A queue that is shut down still hands out what it holds; a new pass would
	// find its context ended.
	if ctx.Err() != nil {
		return false
	}
	after, err := c.reconcileGuarded(ctx, r, uid)
	switch {
	case ctx.Err() != nil:
		return false
	case err != nil:
		level := slog.LevelWarn
		if errors.Is(err, agent.ErrConflict) || errors.Is(err, agent.ErrPodNotFound) {
			level = slog.LevelDebug // somebody else wrote the Pod: the ordinary course of things
		}
		c.cfg.Log.Log(ctx, level, "reconciling a pod failed", "uid", uid, "attempt", c.queue.NumRequeues(uid)+1, "error", err)
		c.queue.AddRateLimited(uid)
	case after > 0:
		c.queue.Forget(uid)
		c.queue.AddAfter(uid, after)
	default:
		c.queue.Forget(uid)
	}
	return true
}

// reconcileGuarded turns a panic into an error: a bug that one Pod brings out must not
// take the mounts of the other Pods' users out of care.
func (c *Controller) reconcileGuarded(ctx context.Context, r Reconciler, uid string) (after time.Duration, err error) {
	err = panics.CatchAndLog(c.cfg.Log, func() (err error) {
		after, err = r.Reconcile(ctx, uid)
		return err
	}, "uid", uid)
	return after, err
}

// Enqueue asks for the Pod to be looked at, soon and once, however often it is
// asked before that.
func (c *Controller) Enqueue(uid string) { c.queue.Add(uid) }

// Synced reports whether the Pods of at least one namespace have been listed.
// It stays true when the API goes away: what was read is then old, and
// Controller.Confirm fails.
func (c *Controller) Synced() bool {
	for _, informer := range c.pods {
		if informer.HasSynced() {
			return true
		}
	}
	return false
}

// Pod returns the informer's copy of a Pod. That it is not there does not mean
// that the Pod is gone: see Confirm.
func (c *Controller) Pod(uid string) (plan.Pod, bool) {
	for _, informer := range c.pods {
		found, _ := informer.GetIndexer().ByIndex(uidIndex, uid) // the only error is an index that New did not make
		for _, obj := range found {
			if p, ok := obj.(*corev1.Pod); ok {
				return podinfo.Read(p, c.cfg.Names, c.cfg.Volume), true
			}
		}
	}
	return plan.Pod{}, false
}
