package kube

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	clienttesting "k8s.io/client-go/testing"

	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/plan"
)

func TestAForbiddenNamespaceNeitherStopsTheOthersNorLooksEmpty(t *testing.T) {
	var pods []*corev1.Pod
	for _, namespace := range []string{"a", "b", "forbidden", "unlisted"} {
		p := runtimePod("sandbox", "uid-"+namespace)
		p.Namespace = namespace
		pods = append(pods, p)
	}
	client := newAPI(t, pods...)
	var allowed atomic.Bool
	authorize := func(a clienttesting.Action) error {
		if ns := a.GetNamespace(); ns == "a" || ns == "b" || ns == "forbidden" && allowed.Load() {
			return nil
		}
		return apierrors.NewForbidden(corev1.Resource("pods"), "", errors.New("no Role"))
	}
	client.PrependReactor("*", "pods", func(a clienttesting.Action) (bool, runtime.Object, error) {
		return authorize(a) != nil, nil, authorize(a)
	})
	client.PrependWatchReactor("pods", func(a clienttesting.Action) (bool, watch.Interface, error) {
		return authorize(a) != nil, nil, authorize(a)
	})
	r, log := &reconciler{}, &journal{}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c, err := New(Config{
			Client: client, Node: testNode, Namespaces: []string{"forbidden", "a", "b"}, Names: testNames(), Volume: testVolume,
			Log: slog.New(slog.NewJSONHandler(log, nil)),
		})
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = c.Run(ctx, r) }()
		pass(time.Minute)
		if got := r.uids(); !slices.Equal(got, []string{"uid-a", "uid-b"}) || !c.Synced() {
			t.Errorf("reconciled %v, synced: %v", got, c.Synced())
		}
		if p, ok := c.Pod("uid-b"); !ok || p.Namespace != "b" {
			t.Errorf("Pod = %+v, %v", p, ok)
		}
		if n := log.lines(`"namespace":"forbidden"`); n != 1 {
			t.Errorf("the forbidden namespace is logged %d times", n)
		}
		for _, ref := range []plan.Ref{{UID: "uid-forbidden", Namespace: "forbidden", Name: "sandbox"}, {UID: "uid-forbidden"}} {
			if _, found, err := c.LivePod(ctx, ref); found || !errors.Is(err, agent.ErrForbidden) {
				t.Errorf("Confirm(%v) = %v, %v", ref, found, err)
			}
		}
		if _, found, err := c.LivePod(ctx, plan.Ref{UID: "uid-b"}); !found || err != nil {
			t.Errorf("Confirm by uid in another namespace = %v, %v", found, err)
		}

		allowed.Store(true)
		pass(2 * time.Minute)
		if r.count("uid-forbidden") != 1 {
			t.Errorf("after the Role was created: reconciled %v", r.uids())
		}
		if _, found, err := c.LivePod(ctx, plan.Ref{UID: "uid-gone"}); found || err != nil {
			t.Errorf("Confirm of a Pod that no namespace has = %v, %v", found, err)
		}
	})
}
