package cli

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/grant"
)

// kindValue is the value of --kind.
type kindValue struct{ kind *grant.Kind }

// addKindFlag adds --kind, whose default is a home folder.
func addKindFlag(cmd *cobra.Command, kind *grant.Kind) {
	*kind = grant.KindHome
	cmd.Flags().Var(kindValue{kind}, "kind", "kind: "+strings.Join(kindNames(), ", "))
	completeWith(cmd, "kind", func(context.Context) []string { return kindNames() })
}

func (v kindValue) String() string { return v.kind.Name() }
func (kindValue) Type() string     { return "string" }

// Set accepts a kind's name in the API, its spelling in the annotations, and kubectl's short name pvc.
func (v kindValue) Set(name string) error {
	if name == "pvc" {
		name = grant.KindVolume.Name()
	}
	kind, known := grant.ParseKind(name)
	if !known || kind == grant.KindPlain {
		return errors.New("must be one of " + strings.Join(kindNames(), ", "))
	}
	*v.kind = kind
	return nil
}

// kindNames returns the kinds that --kind offers.
func kindNames() []string {
	var names []string
	for _, k := range grant.Kinds() {
		if k.Kind != grant.KindPlain {
			names = append(names, k.Name)
		}
	}
	return names
}
