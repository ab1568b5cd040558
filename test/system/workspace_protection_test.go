package system_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	workspaceAccount  = "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"
	scaleDownDisabled = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
	doNotDisrupt      = "karpenter.sh/do-not-disrupt"
)

// createWorkspaceAccount gives the workspace controller the chart's cluster-wide rights, and its admission policy for
// Nodes. It reads the chart's golden file, because every agent that this binary runs would otherwise initialize Helm.
func (c *cluster) createWorkspaceAccount(t *testing.T, api client.Client) {
	manifest, err := os.ReadFile("../chart/testdata/golden/controller.yaml")
	must(t, err)
	decoder := yaml.NewYAMLToJSONDecoder(strings.NewReader(string(manifest)))
	for {
		var o unstructured.Unstructured
		err := decoder.Decode(&o.Object)
		if errors.Is(err, io.EOF) {
			break
		}
		must(t, err)
		if strings.HasSuffix(o.GetName(), "-workspaces-nodes") || strings.HasSuffix(o.GetName(), "-workspaces-objects") {
			must(t, api.Create(t.Context(), &o))
		}
	}
	// The chart grants these in the served namespaces, which the tests have yet to create.
	served := []string{"pods", "events", "workspaces", "mountbindings"}
	c.server.User(t, workspaceAccount, rbacv1.PolicyRule{APIGroups: []string{"*"}, Resources: served, Verbs: []string{"*"}})
	apiserver.WaitForAdmissionPolicies(t, c.admin)
}

// awaitProtection waits until the workspace protects the Node from autoscalers, or no longer does, and for an Event.
func (w *workspaceWorld) awaitProtection(want bool, reason string) {
	w.t.Helper()
	await.NoError(w.t, reason, func() error {
		var node corev1.Node
		must(w.t, w.api.Get(w.t.Context(), client.ObjectKeyFromObject(w.node), &node))
		for key, text := range map[string]string{
			scaleDownDisabled: "true", doNotDisrupt: "true", w.n.c.names.Label + "-protection": w.n.namespace + "/" + w.workspace.Name,
		} {
			if strings.Contains(node.Annotations[key], text) != want {
				return fmt.Errorf("the Node's annotations are %v", node.Annotations)
			}
		}
		var events corev1.EventList
		must(w.t, w.api.List(w.t.Context(), &events, client.MatchingFields{"involvedObject.uid": string(node.UID), "reason": reason}))
		if len(events.Items) == 0 {
			return errors.New("the Event is missing")
		}
		return nil
	})
}
