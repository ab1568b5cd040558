package install

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Operator identifies the Deployment that writes the grants.
type Operator struct {
	Namespace, Name string
	// Container gets the gateway's environment variable. If empty, it is the only container, or the
	// one that already has the variable.
	Container string
}

func (o Operator) String() string { return o.Namespace + "/" + o.Name }

var operatorPattern = regexp.MustCompile(`\A([a-z0-9.-]+)/([a-z0-9.-]+)(?:/([a-z0-9.-]+))?\z`)

// ParseOperator parses NAMESPACE/DEPLOYMENT or NAMESPACE/DEPLOYMENT/CONTAINER.
func ParseOperator(text string) (Operator, error) {
	parts := operatorPattern.FindStringSubmatch(text)
	if parts == nil {
		return Operator{}, cmdline.Usage(fmt.Errorf("invalid --operator %.80q", text), "use NAMESPACE/DEPLOYMENT or NAMESPACE/DEPLOYMENT/CONTAINER")
	}
	return Operator{parts[1], parts[2], parts[3]}, nil
}

// resolveOperator fills in o.Container from the Deployment, and reports whether the gateway is
// enabled there.
func (c Cluster) resolveOperator(ctx context.Context, o Operator) (found Operator, on bool, err error) {
	d, err := c.Client.AppsV1().Deployments(o.Namespace).Get(ctx, o.Name, metav1.GetOptions{})
	if err != nil {
		return o, false, fmt.Errorf("getting the Operator's Deployment %s: %w", o, err)
	}
	o.Container, err = chooseContainer(d.Spec.Template.Spec.Containers, o)
	return o, verify.OperatorEnabled(d.Spec.Template.Spec), err
}

func chooseContainer(all []corev1.Container, o Operator) (string, error) {
	var names, has []string
	for _, c := range all {
		names = append(names, c.Name)
		if c.Name == o.Container {
			return c.Name, nil
		}
		for _, e := range c.Env {
			if e.Name == gatewayVariable {
				has = append(has, c.Name)
			}
		}
	}
	switch {
	case o.Container != "":
		return "", cmdline.Usage(fmt.Errorf("%s has no container %q", o, o.Container), "its containers are "+strings.Join(names, ", "))
	case len(has) == 1:
		return has[0], nil
	case len(names) == 1:
		return names[0], nil
	}
	return "", cmdline.Usage(fmt.Errorf("which container of %s is the Operator?", o), fmt.Sprintf("use --operator %s/CONTAINER with one of %s", o, strings.Join(names, ", ")))
}

// setOperatorEnabled sets the gateway's environment variable. A change triggers a rollout of the
// Deployment.
func (c Cluster) setOperatorEnabled(ctx context.Context, o Operator, to bool) error {
	// Clear valueFrom: the API server rejects a variable that has both.
	body := fmt.Sprintf(`{"spec": {"template": {"spec": {"containers": [{"name": %q, "env": [{"name": %q, "value": "%t", "valueFrom": null}]}]}}}}`,
		o.Container, gatewayVariable, to)
	_, err := c.Client.AppsV1().Deployments(o.Namespace).Patch(ctx, o.Name, types.StrategicMergePatchType, []byte(body), metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("setting %s=%t on the Operator's Deployment %s: %w", gatewayVariable, to, o, err)
	}
	c.progressf("%s: set %s=%t", o, gatewayVariable, to)
	return nil
}

// SetEnvCommand returns the kubectl command that enables or disables the gateway in the Operator.
func (o Operator) SetEnvCommand(to bool) string {
	command := fmt.Sprintf("kubectl -n %s set env deployment/%s %s=%t", o.Namespace, o.Name, gatewayVariable, to)
	if o.Container != "" {
		command += " -c " + o.Container
	}
	return command
}

// enabledOperators returns the Operators that have the gateway enabled. It checks the named one or,
// if named is nil, the Deployments with the default name in all namespaces. Without permission to
// list those, it returns none.
func (c Cluster) enabledOperators(ctx context.Context, named *Operator) ([]Operator, error) {
	if named != nil {
		o, on, err := c.resolveOperator(ctx, *named)
		if err != nil || !on {
			return nil, err
		}
		return []Operator{o}, nil
	}
	list, err := c.Client.AppsV1().Deployments(metav1.NamespaceAll).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + verify.DefaultOperator})
	if apierrors.IsForbidden(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing the Operator's Deployments: %w", err)
	}
	var out []Operator
	for i := range list.Items {
		if d := &list.Items[i]; verify.OperatorEnabled(d.Spec.Template.Spec) {
			out = append(out, Operator{Namespace: d.Namespace, Name: d.Name})
		}
	}
	return out, nil
}

// withOperatorWarning adds an error to a failed install for each Operator that has the gateway
// enabled, because its Pods depend on the agents.
func (c Cluster) withOperatorWarning(ctx context.Context, named *Operator, failure error) error {
	if cmdline.ExitCode(failure) == cmdline.ExitUsage {
		return failure // the install did not start
	}
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), diagnosticsTimeout)
	defer stop()
	operators, err := c.enabledOperators(ctx, named)
	if err != nil || len(operators) == 0 {
		return failure
	}
	errs, isList := errors.AsType[cmdline.ErrorList](failure)
	if !isList {
		errs = cmdline.ErrorList{failure}
	}
	for _, o := range operators {
		errs = append(errs, cmdline.WithHint(
			fmt.Errorf("the gateway is enabled in the Operator (%s): on nodes without a ready agent, Pods wait for mounts indefinitely", o),
			"disable it until the agents are ready: `"+o.SetEnvCommand(false)+"`",
		))
	}
	return errs
}
