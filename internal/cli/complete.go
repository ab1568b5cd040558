package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/metadata"
)

// completionTimeout limits how long shell completion waits for the API server.
const completionTimeout = 2 * time.Second

// objectNames returns a function for completeWith that lists the objects of a resource.
func (c *clusterFlags) objectNames(group schema.GroupVersion, resource string) func(context.Context) []string {
	return func(ctx context.Context) (names []string) {
		s, err := c.connect()
		if err != nil {
			return nil
		}
		if resource == "namespaces" { // the only one of them that is cluster-scoped
			s.namespace = metav1.NamespaceNone
		}
		api := metadata.NewForConfigOrDie(s.config) // connect has accepted the configuration
		if list, err := api.Resource(group.WithResource(resource)).Namespace(s.namespace).List(ctx, metav1.ListOptions{}); err == nil {
			for _, o := range list.Items {
				names = append(names, o.Name)
			}
		}
		return names
	}
}

// completeWith registers find as the source of a flag's completions. find returns nothing on
// failure, since completion cannot show errors.
func completeWith(cmd *cobra.Command, flag string, find func(context.Context) []string) {
	// This fails only for an unknown or already registered flag, which the tests would catch.
	_ = cmd.RegisterFlagCompletionFunc(flag, func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		return filterPrefix(find(ctx), prefix), cobra.ShellCompDirectiveNoFileComp
	})
}

// completeFilename lets the shell complete file names for the flags. It ignores errors like
// completeWith.
func completeFilename(cmd *cobra.Command, flags ...string) {
	for _, f := range flags {
		_ = cmd.RegisterFlagCompletionFunc(f, cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault))
	}
}

// filterPrefix returns the sorted values that start with prefix.
func filterPrefix(values []string, prefix string) []string {
	values = slices.DeleteFunc(slices.Clone(values), func(v string) bool { return !strings.HasPrefix(v, prefix) })
	slices.Sort(values)
	return values
}

// completePod completes the first argument with the Pods that match include, and later arguments
// with the result of more for that Pod. more may be nil.
func (c *clusterFlags) completePod(include func(podSummary) bool, more func(podSummary) []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		s, err := c.connect()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var found []string
		if len(args) == 0 {
			pods, _ := s.summaries(ctx)
			for _, p := range pods {
				if include(p) {
					found = append(found, p.Name)
				}
			}
		} else if name, err := podName(args[0]); err == nil && more != nil {
			if p, err := s.core.Pods(s.namespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
				found = slices.DeleteFunc(more(summarize(p, s.names)), func(t string) bool { return slices.Contains(args[1:], t) })
			}
		}
		return filterPrefix(found, prefix), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeCopyOnWriteTarget completes the arguments POD TARGET with copy-on-write mounts.
func (c *clusterFlags) completeCopyOnWriteTarget() cobra.CompletionFunc {
	next := c.completePod(func(p podSummary) bool { return len(copyOnWriteTargets(p)) > 0 }, copyOnWriteTargets)
	return func(cmd *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) > 1 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return next(cmd, args, prefix)
	}
}

// anyPod and grantedPod are filters for completePod.
func anyPod(podSummary) bool       { return true }
func grantedPod(p podSummary) bool { return p.Desired > 0 }

// completeCode completes reasons, and codes without their prefix, each with its meaning.
func completeCode(_ *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var found []cobra.Completion
	for _, c := range explanations() {
		short := shortCode(c.Reason)
		if strings.HasPrefix(strings.ToUpper(short), strings.ToUpper(prefix)) && !slices.Contains(args, short) {
			found = append(found, cobra.CompletionWithDesc(short, c.Meaning))
		}
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}
