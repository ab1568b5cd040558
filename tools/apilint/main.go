// Command apilint checks packages against the Kubernetes API conventions. It runs the analyzers of kube-api-linter
// directly, because its own command compiles a second golangci-lint.
package main

import (
	"log"
	"path/filepath"
	"strings"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/multichecker"
	"sigs.k8s.io/kube-api-linter/pkg/analysis/registry"
	"sigs.k8s.io/kube-api-linter/pkg/config"
	_ "sigs.k8s.io/kube-api-linter/pkg/registration" // fills the registry
)

func main() {
	type options = map[string]any
	linters := config.Linters{
		// In addition to the default ones.
		Enable: []string{"maxlength", "statusoptional", "statussubresource"},
		Disable: []string{
			"noreferences",      // image.reference has the name of the same field in a Pod's volume
			"nonpointerstructs", // it is for built-in types, and contradicts optionalfields
		},
	}
	analyzers, err := registry.DefaultRegistry().InitializeLinters(linters, config.LintersConfig{
		// CRDs have neither protobuf nor strategic merge patches.
		"conditions": options{"useProtobuf": "Forbid", "usePatchStrategy": "Forbid"},
		// The marker "default" takes only JSON.
		"defaults": options{"preferredDefaultMarker": "kubebuilder:default"},
		// A counter has no omitempty, so that kubectl get shows 0.
		"optionalfields": options{"pointers": options{"preference": "WhenRequired"}, "omitempty": options{"policy": "Ignore"}},
		// An empty namespaceSelector has a meaning, so it is written.
		"requiredfields": options{"omitempty": options{"policy": "Ignore"}},
	})
	if err != nil {
		log.Fatal(err)
	}
	for _, analyzer := range analyzers {
		run := analyzer.Run
		analyzer.Run = func(pass *analysis.Pass) (any, error) {
			filtered := *pass
			filtered.Report = func(d analysis.Diagnostic) {
				if !isException(filepath.Base(pass.Fset.Position(d.Pos).Filename), d.Message) {
					pass.Report(d)
				}
			}
			return run(&filtered)
		}
	}
	multichecker.Main(analyzers...)
}

func isException(file, message string) bool {
	// The structs in these files are not serialized.
	if file == "convert.go" || file == "reason.go" {
		return true
	}
	// A sandbox's phase is the controller's own state, on which a conditional write decides races. Ready reports it too.
	if file == "sandbox.go" && strings.Contains(message, `"nophase"`) {
		return true
	}
	// An optional struct is a pointer even if it cannot be empty, as the members of a VolumeSource are: all members of
	// a union are then tested in the same way.
	return strings.HasSuffix(message, "does not allow the zero value. It must have the omitzero tag.") ||
		strings.HasSuffix(message, "does not allow the zero value. The field does not need to be a pointer.")
}
