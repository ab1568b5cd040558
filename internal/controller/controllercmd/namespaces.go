package controllercmd

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	ctrl "sigs.k8s.io/controller-runtime"
)

// accessInterval is how often the controller rechecks its access to a skipped namespace.
const accessInterval = 5 * time.Second

// splitByAccess returns the namespaces to watch, and skips those in which the
// controller has no Role, for example because the namespace was deleted. With such a namespace the
// cache would never sync, and no namespace would be served. watched is nil, which means all, only
// if namespaces is empty.
func splitByAccess(ctx context.Context, api kubernetes.Interface, namespaces []string) (watched, skipped []string, err error) {
	for _, name := range namespaces {
		if apierrors.IsForbidden(listPods(ctx, api, name)) {
			skipped = append(skipped, name)
		} else {
			watched = append(watched, name)
		}
	}
	if len(watched) == 0 && len(skipped) > 0 {
		return nil, nil, fmt.Errorf("the controller may not list Pods in %s: `helm upgrade` restores its Roles", strings.Join(skipped, ", "))
	}
	return watched, skipped, nil
}

func listPods(ctx context.Context, api kubernetes.Interface, namespace string) error {
	_, err := api.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{Limit: 1})
	return err
}

// runUntilAccessible runs the manager. It returns an error as soon as a skipped namespace can be served: a
// cache cannot add a namespace, so kubelet has to restart the controller.
func runUntilAccessible(ctx context.Context, m ctrl.Manager, api kubernetes.Interface, skipped []string, log *slog.Logger) error {
	if len(skipped) == 0 {
		return m.Start(ctx)
	}
	log.Error("MountBindings are not served in namespaces where the controller has no Role", "namespaces", skipped)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return m.Start(ctx) })
	group.Go(func() error {
		_ = wait.PollUntilContextCancel(ctx, accessInterval, false, func(ctx context.Context) (bool, error) { // fails only when ctx is done
			return slices.ContainsFunc(skipped, func(name string) bool { return listPods(ctx, api, name) == nil }), nil
		})
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("exiting to be restarted: one of the namespaces %s can be served now", strings.Join(skipped, ", "))
	})
	return group.Wait()
}
