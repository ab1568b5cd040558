package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// codePrefix starts every code. It is optional on the command line.
const codePrefix = "NODE_MOUNT_GATEWAY_"

func shortCode[T ~string](code T) string { return strings.TrimPrefix(string(code), codePrefix) }

func newExplain() *cobra.Command {
	return &cobra.Command{
		Use:   "explain [CODE...]",
		Short: "Explain a failure code and how to fix it (needs no cluster)",
		Long: `explain describes a code from a Pod's status and what to do about it. Codes are
case-insensitive, and the prefix ` + codePrefix + ` is optional. Without
arguments it lists all codes.`,
		Example:           `  node-mounts explain mount_failed`,
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: completeCode,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				var rows [][]string
				for _, c := range grant.Codes() {
					rows = append(rows, []string{shortCode(c.Code), c.Meaning})
				}
				return cmdline.WriteTable(cmd.OutOrStdout(), []string{"CODE", "WHAT HAPPENED"}, rows)
			}
			codes, err := findCodes(args)
			for i, c := range codes {
				if i > 0 {
					fmt.Fprintln(cmd.OutOrStdout())
				}
				fmt.Fprintf(cmd.OutOrStdout(), "%s\n  What happened: %s\n  What to do:    %s\n", c.Code, c.Meaning, c.Remedy)
			}
			return err
		},
	}
}

func findCodes(args []string) ([]grant.CodeInfo, error) {
	var known []string
	for _, c := range grant.Codes() {
		known = append(known, shortCode(c.Code))
	}
	var found []grant.CodeInfo
	for _, arg := range args {
		code := shortCode(strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(arg), "-", "_")))
		i := slices.Index(known, code)
		if i < 0 {
			return nil, cmdline.Usage(fmt.Errorf("unknown code %.80q", arg), cmdline.Suggest(code, known, len(code)/3, "`node-mounts explain` lists them"))
		}
		found = append(found, grant.Codes()[i])
	}
	return found, nil
}
