package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// namespaces is a set of namespace names; "" means all namespaces.
type namespaces []string

// servedNamespaces returns the namespaces that a chart with these values serves.
func servedNamespaces(all map[string]any) namespaces {
	if list, _, _ := unstructured.NestedStringSlice(all, "nodeMountGateway", "namespaces"); len(list) > 0 {
		return list
	}
	return namespaces{stringValue(all, namespaceValue)}
}

// checkEffective refuses a namespace that the request sets while the release's list replaces it.
func checkEffective(requested, all map[string]any) error {
	name, isSet := lookupValue(requested, namespaceValue).(string)
	if !isSet || lookupValue(requested, namespacesValue) != nil || slices.Equal(servedNamespaces(all), namespaces{name}) {
		return nil
	}
	return cmdline.Usage(fmt.Errorf("%s has no effect: the release has %s=%s", namespaceValue, namespacesValue, servedNamespaces(all)),
		"change that list instead, or empty it with a values file that has namespaces: []")
}

func (n namespaces) String() string {
	if slices.Contains(n, "") {
		return "all"
	}
	return "{" + strings.Join(n, ",") + "}"
}

func (n namespaces) has(name string) bool { return slices.Contains(n, "") || slices.Contains(n, name) }

// without returns the namespaces that other does not cover. "" stays unless other has it too.
func (n namespaces) without(other namespaces) namespaces {
	return slices.DeleteFunc(slices.Clone(n), other.has)
}

// tenantNamespaces returns the served namespaces that are listed by name, except the release's.
func (pl *plan) tenantNamespaces() []string {
	return slices.DeleteFunc(servedNamespaces(pl.allValues), func(name string) bool { return name == "" || name == pl.agent.Namespace })
}

func (c Cluster) checkNamespaces(ctx context.Context, r Request, pl *plan) ([]Row, error) {
	own, err := c.getNamespace(ctx, r.Namespace)
	if err != nil {
		return nil, err
	}
	row := Row{Check: rowNamespace, Status: verify.OK, Detail: r.Namespace}
	if own == nil {
		row.Detail += " will be created"
	} else if level := own.Labels[verify.EnforceLabel]; level != "" && level != "privileged" {
		row.Status, row.Detail = verify.Fail, fmt.Sprintf("%s enforces the Pod Security level %q, and the agent is privileged", r.Namespace, level)
		row.Hint = fmt.Sprintf("`kubectl label namespace %s --overwrite %s=privileged`, or install into a dedicated namespace with its own claim", r.Namespace, verify.EnforceLabel)
	}
	if row.Status == verify.OK && slices.Contains(servedNamespaces(pl.allValues), r.Namespace) {
		row.Status, row.Detail, row.Hint = verify.Warn, r.Namespace+" is also served: "+verify.SharedNamespaceRisk, verify.SharedNamespaceHint
	}
	rows := []Row{row}
	for _, name := range pl.tenantNamespaces() {
		other, err := c.getNamespace(ctx, name)
		if err != nil {
			return rows, err
		}
		row = Row{Check: rowRuntimes, Status: verify.OK, Detail: name}
		if other == nil && r.CreateNamespace {
			row.Detail += " will be created"
		} else if other == nil {
			row.Status, row.Detail = verify.Fail, name+" does not exist"
			row.Hint = "`kubectl create namespace " + name + "`, or --create-namespace; --set '" + namespacesValue + "={A,B}' serves other namespaces"
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// getNamespace returns nil if the namespace does not exist.
func (c Cluster) getNamespace(ctx context.Context, name string) (*corev1.Namespace, error) {
	found, err := c.Client.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
	if notfound.IsConfirmed(err, "namespaces", name) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("getting the namespace %s: %w", name, err)
	}
	return found, nil
}

// missingNamespaces returns the namespaces that the installation has to create.
func (c Cluster) missingNamespaces(ctx context.Context, r Request, pl *plan) ([]string, error) {
	var names, missing []string
	if pl.last == nil { // a release is stored in its namespace
		names = append(names, r.Namespace)
	}
	if r.CreateNamespace {
		names = append(names, pl.tenantNamespaces()...)
	}
	for _, name := range names {
		found, err := c.getNamespace(ctx, name)
		if err != nil {
			return nil, err
		}
		if found == nil {
			missing = append(missing, name)
		}
	}
	return missing, nil
}

// createNamespaces creates the missing namespaces outside the release, so that an uninstall or
// rollback never deletes one, and the claim with it.
func (c Cluster) createNamespaces(ctx context.Context, r Request, pl *plan) error {
	missing, err := c.missingNamespaces(ctx, r, pl)
	if err != nil {
		return err
	}
	for _, name := range missing {
		n := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
		if name == r.Namespace {
			n.Labels = map[string]string{verify.EnforceLabel: "privileged"}
		}
		c.progressf("creating the namespace %s", name)
		if _, err := c.Client.CoreV1().Namespaces().Create(ctx, n, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("creating the namespace %s: %w", name, err)
		}
	}
	return nil
}

func (c Cluster) listPods(ctx context.Context, in namespaces) ([]corev1.Pod, error) {
	var all []corev1.Pod
	for _, name := range in {
		list, err := c.Client.CoreV1().Pods(name).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil, err
		}
		all = append(all, list.Items...)
	}
	return all, nil
}
