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
		if resource == "namespaces" { // the only cluster-scoped resource whose names are completed
			s.namespace = metav1.NamespaceNone
		}
		api := metadata.NewForConfigOrDie(s.config) // connect has accepted the configuration
		list, err := api.Resource(group.WithResource(resource)).Namespace(s.namespace).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil
		}
		for _, o := range list.Items {
			names = append(names, o.Name)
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
		switch {
		case len(args) == 0:
			found = s.podNames(ctx, include)
		case more != nil:
			found = s.laterArguments(ctx, args, more)
		}
		return filterPrefix(found, prefix), cobra.ShellCompDirectiveNoFileComp
	}
}

// podNames returns the names of the Pods that match include, as far as they can be listed.
func (s *session) podNames(ctx context.Context, include func(podSummary) bool) (names []string) {
	pods, _ := s.summaries(ctx)
	for _, p := range pods {
		if include(p) {
			names = append(names, p.Name)
		}
	}
	return names
}

// laterArguments returns what candidates offers for the Pod in args[0], without the values that args already has.
func (s *session) laterArguments(ctx context.Context, args []string, candidates func(podSummary) []string) []string {
	name, err := podName(args[0])
	if err != nil {
		return nil
	}
	p, err := s.core.Pods(s.namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil
	}
	all := candidates(summarize(p, s.names))
	return slices.DeleteFunc(all, func(value string) bool { return slices.Contains(args[1:], value) })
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
