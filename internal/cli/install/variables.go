package install

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Variable is an environment variable that sets a value of the chart.
type Variable struct {
	Name string
	// Value is the dotted path of the chart value, or "" if the variable sets none.
	Value string
	// Bool is set if the variable must be true, false, 1 or 0.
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

// Variables returns the supported environment variables.
func Variables() []Variable {
	return []Variable{
		{enabledVariable, "", true, "false refuses to install anything"},
		{gatewayVariable, enabledValue, true, "run the gateway on the nodes"},
		{claimVariable, claimValue, false, "the claim that holds the directories to grant"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS", "nodeMountGateway.credentials", true, "let the agents read Secrets that grants name"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_BUCKETS", "nodeMountGateway.buckets", true, "serve cloud-storage"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES", "nodeMountGateway.localBridges", true, "serve local-bridge; needs relay.host"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES", "nodeMountGateway.repositories", true, "serve git"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_SECRETS", "nodeMountGateway.secrets", true, "serve secret"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_VOLUMES", grant.VolumesValue, true, "serve volume; needs controller.enabled"},
		{"DATALAYER_NODE_MOUNT_GATEWAY_IMAGES", grant.ImagesValue, true, "serve image; needs controller.enabled"},
	}
}

// FromEnvironment converts NAME=VALUE entries to chart values. It ignores empty variables, and
// returns a warning for each unknown variable with the project's prefix.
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
				hint := "use `--set` for values that have no variable"
				if nearest := cmdline.Nearest(name, slices.Sorted(maps.Keys(known)), maxVariableDistance); nearest != "" {
					hint = "did you mean " + nearest + "?"
				}
				warnings = append(warnings, name+" is unknown and ignored: "+hint)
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
		return nil, cmdline.Usage(fmt.Errorf("%s is %.80q", v.Name, text), "use true, false, 1 or 0: "+v.Description)
	case v.Name == enabledVariable && !on:
		return nil, cmdline.Usage(fmt.Errorf("%s is %s", v.Name, text), "unset it to install; `node-mounts uninstall` removes an existing release")
	}
	return on, nil
}

// maxVariableDistance is the largest edit distance at which a variable name is suggested.
const maxVariableDistance = 5

// setValue sets the value at a dotted path. It fails only if a parent is not a map, which the
// chart's schema rejects later.
func setValue(values map[string]any, path string, value any) {
	_ = unstructured.SetNestedField(values, value, strings.Split(path, ".")...)
}

// lookupValue returns the value at a dotted path, or nil.
func lookupValue(values map[string]any, path string) any {
	found, _, _ := unstructured.NestedFieldNoCopy(values, strings.Split(path, ".")...)
	return found
}

// stringValue returns the string at a dotted path, or "".
func stringValue(values map[string]any, path string) string {
	found, _ := lookupValue(values, path).(string)
	return found
}
