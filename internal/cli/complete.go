package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// completionTimeout is how long a key press may wait for the API server.
const completionTimeout = 2 * time.Second

// complete offers fixed values for a flag.
func complete(cmd *cobra.Command, flag string, values ...string) {
	completeWith(cmd, flag, func(context.Context) []string { return values })
}

// completeWith offers what find finds for a flag. A completion that fails offers
// nothing: there is nowhere to say why.
func completeWith(cmd *cobra.Command, flag string, find func(context.Context) []string) {
	// The error is a flag that does not exist or has a completion already: the
	// tests walk all commands.
	_ = cmd.RegisterFlagCompletionFunc(flag, func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		return filterPrefix(find(ctx), prefix), cobra.ShellCompDirectiveNoFileComp
	})
}

// completeFilename leaves it to the shell to offer names of files. Errors are as in completeWith.
func completeFilename(cmd *cobra.Command, flags ...string) {
	for _, f := range flags {
		_ = cmd.RegisterFlagCompletionFunc(f, cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault))
	}
}

// filterPrefix are the values that begin so, sorted.
func filterPrefix(values []string, prefix string) []string {
	values = slices.DeleteFunc(slices.Clone(values), func(v string) bool { return !strings.HasPrefix(v, prefix) })
	slices.Sort(values)
	return values
}

// completePod offers Pods for the first argument, and for the others what then
// finds for that Pod.
func (c *clusterFlags) completePod(wanted func(podSummary) bool, then func(podSummary) []string) cobra.CompletionFunc {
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
				if wanted(p) {
					found = append(found, p.Name)
				}
			}
		} else if name, err := podName(args[0]); err == nil && then != nil {
			if p, err := s.core.Pods(s.namespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
				found = slices.DeleteFunc(then(summarize(p, s.names)), func(t string) bool { return slices.Contains(args[1:], t) })
			}
		}
		return filterPrefix(found, prefix), cobra.ShellCompDirectiveNoFileComp
	}
}

// anyPod and grantedPod are which Pods are offered.
func anyPod(podSummary) bool       { return true }
func grantedPod(p podSummary) bool { return p.Desired > 0 }

// completeCode offers the codes, short, each with its meaning.
func completeCode(_ *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var found []cobra.Completion
	for _, c := range grant.Codes() {
		short := shortCode(c.Code)
		if strings.HasPrefix(short, strings.ToUpper(prefix)) && !slices.Contains(args, short) {
			found = append(found, cobra.CompletionWithDesc(short, c.Meaning))
		}
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}
