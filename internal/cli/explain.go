package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// codePrefix starts every code. It is optional on the command line.
const codePrefix = "NODE_MOUNT_GATEWAY_"

func shortCode[T ~string](code T) string { return strings.TrimPrefix(string(code), codePrefix) }

func newExplain() *cobra.Command {
	return &cobra.Command{
		Use:   "explain [CODE|REASON...]",
		Short: "Explain a failure code or a reason, and how to fix it (needs no cluster)",
		Long: `explain describes a code from a Pod's status, or a reason from a MountBinding or a MountSnapshot,
and what to do about it. Both are case-insensitive, and the prefix ` + codePrefix + ` is
optional. Without arguments it lists all of them.`,
		Example: `  node-mounts explain mount_failed
  node-mounts explain TargetTaken`,
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: completeCode,
		RunE: func(cmd *cobra.Command, args []string) error {
			all := explanations()
			var names []string
			var rows [][]string
			for _, e := range all {
				names, rows = append(names, shortCode(e.Reason)), append(rows, []string{shortCode(e.Reason), e.Meaning})
			}
			if len(args) == 0 {
				return cmdline.WriteTable(cmd.OutOrStdout(), []string{"CODE OR REASON", "WHAT HAPPENED"}, rows)
			}
			var texts []string
			for _, arg := range args {
				name := shortCode(strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(arg), "-", "_")))
				i := slices.IndexFunc(names, func(known string) bool { return strings.EqualFold(known, name) })
				if i < 0 {
					hint := cmdline.Suggest(name, names, len(name)/3, cmdline.Suggest(arg, names, len(arg)/3, "`node-mounts explain` lists them"))
					return cmdline.Usage(fmt.Errorf("unknown code or reason %.80q", arg), hint)
				}
				texts = append(texts, fmt.Sprintf("%s\n  What happened: %s\n  What to do:    %s\n", all[i].Reason, all[i].Meaning, cmp.Or(all[i].Remedy, "Nothing.")))
			}
			fmt.Fprint(cmd.OutOrStdout(), strings.Join(texts, "\n"))
			return nil
		},
	}
}

// explanations returns the codes, in the form of reasons, and then the reasons.
func explanations() (all []v1alpha1.ReasonInfo) {
	for _, c := range grant.Codes() {
		all = append(all, v1alpha1.ReasonInfo{Reason: string(c.Code), Meaning: c.Meaning, Remedy: c.Remedy})
	}
	return append(all, v1alpha1.Reasons()...)
}
