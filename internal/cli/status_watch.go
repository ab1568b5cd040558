package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// targetGone is the state of a target that was revoked, or whose Pod was deleted.
const targetGone = "gone"

// watch prints changes until it is interrupted, and then returns nil.
func (s *statusOptions) watch(cmd *cobra.Command, args []string) error {
	if s.format != printer.Table || s.nodes || s.wantNone {
		return cmdline.Usage(errors.New("--watch cannot be combined with --output, --nodes or --expect-none"), "")
	}
	c, err := s.connect()
	if err != nil {
		return err
	}
	ctx := cmd.Context()
	selector := fields.Everything()
	if len(args) > 0 {
		_, p, err := s.connectAndFindPod(ctx, args[0])
		if err != nil {
			return err
		}
		selector = fields.OneTermEqualSelector(metav1.ObjectNameField, p.Name)
	}
	// Fail if this first request fails. Later errors are retried, because a restarting API server
	// briefly denies requests that it normally allows.
	if _, err := c.core.Pods(c.namespace).List(ctx, metav1.ListOptions{FieldSelector: selector.String(), Limit: 1}); err != nil {
		err = fmt.Errorf("list the Pods%s: %w", inNamespace(c.namespace), err)
		if len(args) == 0 && apierrors.IsForbidden(err) {
			err = cmdline.WithHint(err, "name your Pod: without one, --watch needs list and watch on all Pods")
		}
		return err
	}
	w := watchPrinter{names: c.names, namespaces: s.allNamespaces, out: cmd.OutOrStdout(), shown: map[string]map[string]targetSummary{}}
	pods := cache.NewSharedInformer(cache.NewListWatchFromClient(c.core.RESTClient(), "pods", c.namespace, selector), &corev1.Pod{}, 0)
	lastErr := ""
	err = pods.SetWatchErrorHandlerWithContext(func(_ context.Context, _ *cache.Reflector, err error) {
		if err.Error() != lastErr {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning: cannot watch the Pods, retrying:", cmdline.Sanitize(err.Error()))
		}
		lastErr = err.Error()
	})
	if err != nil {
		return err
	}
	_, err = pods.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(current any) { w.podChanged(current.(*corev1.Pod)) },
		UpdateFunc: func(_, current any) { w.podChanged(current.(*corev1.Pod)) },
		DeleteFunc: func(last any) {
			if missed, ok := last.(cache.DeletedFinalStateUnknown); ok {
				last = missed.Obj
			}
			w.podDeleted(last.(*corev1.Pod))
		},
	})
	if err != nil {
		return err
	}
	pods.RunWithContext(klog.NewContext(ctx, logr.Discard())) // keep the informer's log off the terminal
	return nil
}

// watchPrinter prints changes to the Pods' mounts.
type watchPrinter struct {
	names      grant.Names
	namespaces bool
	out        io.Writer
	// shown holds the last printed state, by NAMESPACE/NAME and target.
	shown map[string]map[string]targetSummary
}

// podChanged prints each target that differs from its last printed state. To avoid flicker, an
// unchanged target keeps its state while the status of a new grant is pending, and a revoked target
// keeps it until the agent confirms the unmount.
func (w *watchPrinter) podChanged(p *corev1.Pod) {
	pod := p.Namespace + "/" + p.Name
	sum := summarize(p, w.names)
	before := w.shown[pod]
	current := map[string]targetSummary{}
	for _, t := range sum.Targets {
		old, known := before[t.Target]
		isSameMount := known && old.Source == t.Source && old.Mode == t.Mode
		if isSameMount && t.State == targetPending {
			t = old
		}
		current[t.Target] = t
		isSameState := old.State == t.State && old.Reason == t.Reason
		if !isSameMount || !isSameState {
			w.printLine(p, t)
		}
	}
	hasNoAnnotations := sum.Hash == "" && sum.Status == statusNone
	unmountsConfirmed := sum.Status == statusCurrent || hasNoAnnotations
	for _, name := range slices.Sorted(maps.Keys(before)) {
		t := before[name]
		if _, exists := current[name]; exists {
			continue
		}
		if !unmountsConfirmed {
			current[name] = t
			continue
		}
		t.State, t.Reason = targetGone, ""
		w.printLine(p, t)
	}
	w.shown[pod] = current
}

// podDeleted prints all of a deleted Pod's targets as gone.
func (w *watchPrinter) podDeleted(p *corev1.Pod) {
	pod := p.Namespace + "/" + p.Name
	for _, name := range slices.Sorted(maps.Keys(w.shown[pod])) {
		t := w.shown[pod][name]
		t.State, t.Reason = targetGone, "the Pod was deleted"
		w.printLine(p, t)
	}
	delete(w.shown, pod)
}

// printLine prints one target. Columns have fixed widths, because future rows are unknown.
func (w *watchPrinter) printLine(p *corev1.Pod, t targetSummary) {
	pod := p.Name
	if w.namespaces {
		pod = p.Namespace + "/" + pod
	}
	fmt.Fprintf(w.out, "%-30s %-16s %-8s %-2s %s", pod, cmdline.Sanitize(t.Target), t.State, t.Mode, cmdline.Sanitize(t.Source))
	if t.Reason != "" {
		fmt.Fprintf(w.out, "  (%s)", cmdline.Sanitize(t.Reason))
	}
	fmt.Fprintln(w.out)
}
