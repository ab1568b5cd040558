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
		Long: `explain describes a code from a Pod's status, or a reason from an object or a Python exception,
and what to do about it. Both are case-insensitive, and the prefix ` + codePrefix + ` is
optional. Without arguments it lists all of them.`,
		Example: `  node-mounts explain mount_failed
  node-mounts explain TargetTaken`,
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: completeCode,
		RunE:              runExplain,
	}
}

func runExplain(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		var rows [][]string
		for _, e := range explanations() {
			rows = append(rows, []string{shortCode(e.Reason), e.Meaning})
		}
		return cmdline.WriteTable(cmd.OutOrStdout(), []string{"CODE OR REASON", "WHAT HAPPENED"}, rows)
	}
	var texts []string
	for _, arg := range args {
		e, err := findExplanation(arg)
		if err != nil {
			return err
		}
		texts = append(texts, fmt.Sprintf("%s\n  What happened: %s\n  What to do:    %s\n", e.Reason, e.Meaning, cmp.Or(e.Remedy, "Nothing.")))
	}
	fmt.Fprint(cmd.OutOrStdout(), strings.Join(texts, "\n"))
	return nil
}

// findExplanation looks up a code or a reason as a user has typed it.
func findExplanation(arg string) (v1alpha1.ReasonInfo, error) {
	asCode := strings.ReplaceAll(strings.TrimSpace(arg), "-", "_")
	asCode = shortCode(strings.ToUpper(asCode))
	var names []string
	for _, e := range explanations() {
		name := shortCode(e.Reason)
		if strings.EqualFold(name, asCode) {
			return e, nil
		}
		names = append(names, name)
	}
	// Codes are in upper case and reasons are not, so both spellings are compared. A similar code comes first.
	hint := cmdline.Suggest(arg, names, len(arg)/3, "`node-mounts explain` lists them")
	hint = cmdline.Suggest(asCode, names, len(asCode)/3, hint)
	return v1alpha1.ReasonInfo{}, cmdline.Usage(fmt.Errorf("unknown code or reason %.80q", arg), hint)
}

// explanations returns the codes, in the form of reasons, and then the reasons.
func explanations() (all []v1alpha1.ReasonInfo) {
	for _, c := range grant.Codes() {
		all = append(all, v1alpha1.ReasonInfo{Reason: string(c.Code), Meaning: c.Meaning, Remedy: c.Remedy})
	}
	return slices.Concat(all, v1alpha1.Reasons(), PythonReasons())
}
