package install

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Variable is an environment variable that sets a value of the chart.
type Variable struct {
	Name string
	// Value is where in the chart's values it goes; "" is nowhere.
	Value string
	// Bool: it is true, false, 1 or 0.
	Bool        bool
	Description string
}

const (
	variablePrefix   = "DATALAYER_NODE_MOUNT"
	enabledVariable  = "DATALAYER_NODE_MOUNTS_ENABLED"
	gatewayVariable  = verify.EnabledVariable
	claimVariable    = "DATALAYER_SHARED_FS_VOLUME_CLAIM_NAME"
	enabledValue     = "nodeMountGateway.enabled"
	claimValue       = "nodeMountGateway.sharedFilesystemClaim"
	namespaceValue   = "nodeMountGateway.namespace"
	namespacesValue  = "nodeMountGateway.namespaces"
	prefixValue      = "nodeMountGateway.annotationPrefix"
	installedByValue = "admission.grants.installedBy"
)

// Variables is the table of environment variables.
func Variables() []Variable {
	return []Variable{
		{enabledVariable, "", true, "false refuses to install anything"},
		{gatewayVariable, enabledValue, true, "run the gateway on the nodes"},
		{claimVariable, claimValue, false, "the claim with the folders to grant"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS", "nodeMountGateway.credentials", true, "let the agents read Secrets that grants name"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_BUCKETS", "nodeMountGateway.buckets", true, "serve cloud-storage"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES", "nodeMountGateway.localBridges", true, "serve local-bridge; needs relay.host"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES", "nodeMountGateway.repositories", true, "serve git"},
	}
}

// FromEnvironment makes chart values of the variables in an environment, whose
// entries are NAME=VALUE. An empty variable is as good as none. Each warning is a
// sentence about a variable that looks like one of ours and means nothing.
func FromEnvironment(environ []string) (values map[string]any, warnings []string, err error) {
	values = map[string]any{}
	known := map[string]Variable{}
	for _, v := range Variables() {
		known[v.Name] = v
	}
	for _, entry := range environ {
		name, text, _ := strings.Cut(entry, "=")
		v, ok := known[name]
		if !ok {
			if strings.HasPrefix(name, variablePrefix) {
				hint := "`--set` sets what has no variable"
				if nearest := cmdline.Nearest(name, slices.Sorted(maps.Keys(known)), maxVariableDistance); nearest != "" {
					hint = "is " + nearest + " meant?"
				}
				warnings = append(warnings, name+" is set and not read: "+hint)
			}
			continue
		}
		if text == "" {
			continue
		}
		value, err := v.parse(text)
		if err != nil {
			return nil, nil, err
		}
		if v.Value != "" {
			setValue(values, v.Value, value)
		}
	}
	slices.Sort(warnings)
	return values, warnings, nil
}

func (v Variable) parse(text string) (any, error) {
	if !v.Bool {
		return text, nil
	}
	on := text == "true" || text == "1"
	switch {
	case !on && text != "false" && text != "0":
		return nil, cmdline.Usage(fmt.Errorf("%s is %.80q", v.Name, text), "it is true, false, 1 or 0: "+v.Description)
	case v.Name == enabledVariable && !on:
		return nil, cmdline.Usage(fmt.Errorf("%s is %s", v.Name, text), "unset it to install; `node-mounts uninstall` takes away what is installed")
	}
	return on, nil
}

// maxVariableDistance is how many letters apart two names may be and still be taken for the
// same one, mistyped.
const maxVariableDistance = 5

// setValue puts a value at a path with dots. What it cannot pass through, the chart's schema
// refuses.
func setValue(values map[string]any, path string, value any) {
	_ = unstructured.SetNestedField(values, value, strings.Split(path, ".")...)
}

// lookupValue finds what is at a path with dots, nil when there is nothing.
func lookupValue(values map[string]any, path string) any {
	found, _, _ := unstructured.NestedFieldNoCopy(values, strings.Split(path, ".")...)
	return found
}

// stringValue is what look finds, "" where it is no text.
func stringValue(values map[string]any, path string) string {
	found, _ := lookupValue(values, path).(string)
	return found
}
