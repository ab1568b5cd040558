package install

import (
	"errors"
	"fmt"
	"io"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// parseManifest decodes a manifest. Objects without a namespace get the given one, even if they are
// cluster-scoped.
func parseManifest(manifest, namespace string) ([]unstructured.Unstructured, error) {
	var out []unstructured.Unstructured
	documents := yaml.NewYAMLToJSONDecoder(strings.NewReader(manifest))
	for {
		var o unstructured.Unstructured
		err := documents.Decode(&o.Object)
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return nil, fmt.Errorf("reading the manifest: %w", err)
		}
		if len(o.Object) == 0 {
			continue
		}
		if o.GetNamespace() == "" {
			o.SetNamespace(namespace)
		}
		out = append(out, o)
	}
}

func fromUnstructured(o unstructured.Unstructured, into any) error {
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, into); err != nil {
		return fmt.Errorf("reading %s %s of the manifest: %w", o.GetKind(), o.GetName(), err)
	}
	return nil
}

// findAgent returns the agents' DaemonSet.
func findAgent(objects []unstructured.Unstructured) (*appsv1.DaemonSet, error) {
	for _, o := range objects {
		if o.GetKind() != "DaemonSet" {
			continue
		}
		var set appsv1.DaemonSet
		if err := fromUnstructured(o, &set); err != nil {
			return nil, err
		}
		if set.Spec.Template.Labels[agentclient.ComponentLabel] == agentclient.Component {
			return &set, nil
		}
	}
	return nil, fmt.Errorf("no DaemonSet of the chart has the label %s=%s", agentclient.ComponentLabel, agentclient.Component)
}
