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

// Operator is the Deployment that is the other half: it writes the grants.
type Operator struct {
	Namespace, Name string
	// Container is the one to set the variable of; "" is the only one, or the one that
	// has it.
	Container string
}

func (o Operator) String() string { return o.Namespace + "/" + o.Name }

var operatorPattern = regexp.MustCompile(`\A([a-z0-9.-]+)/([a-z0-9.-]+)(?:/([a-z0-9.-]+))?\z`)

// ParseOperator reads NAMESPACE/DEPLOYMENT, or NAMESPACE/DEPLOYMENT/CONTAINER.
func ParseOperator(text string) (Operator, error) {
	parts := operatorPattern.FindStringSubmatch(text)
	if parts == nil {
		return Operator{}, cmdline.Usage(fmt.Errorf("--operator %.80q names no Deployment", text), "write NAMESPACE/DEPLOYMENT, or NAMESPACE/DEPLOYMENT/CONTAINER")
	}
	return Operator{parts[1], parts[2], parts[3]}, nil
}

// resolveOperator finds the Deployment and which of its containers the variable is for, and whether
// it writes grants.
func (c Cluster) resolveOperator(ctx context.Context, o Operator) (found Operator, on bool, err error) {
	d, err := c.Client.AppsV1().Deployments(o.Namespace).Get(ctx, o.Name, metav1.GetOptions{})
	if err != nil {
		return o, false, fmt.Errorf("looking for the operator's Deployment %s: %w", o, err)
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
		return "", cmdline.Usage(fmt.Errorf("%s has no container %q", o, o.Container), "it has "+strings.Join(names, ", "))
	case len(has) == 1:
		return has[0], nil
	case len(names) == 1:
		return names[0], nil
	}
	return "", cmdline.Usage(fmt.Errorf("which container of %s is the operator?", o), fmt.Sprintf("add it: --operator %s/CONTAINER, one of %s", o, strings.Join(names, ", ")))
}

// setOperatorEnabled sets the variable. The Deployment replaces its Pods itself, where that changes it.
func (c Cluster) setOperatorEnabled(ctx context.Context, o Operator, to bool) error {
	// valueFrom goes: where a ConfigMap gave the value, both would be refused.
	body := fmt.Sprintf(`{"spec": {"template": {"spec": {"containers": [{"name": %q, "env": [{"name": %q, "value": "%t", "valueFrom": null}]}]}}}}`,
		o.Container, gatewayVariable, to)
	_, err := c.Client.AppsV1().Deployments(o.Namespace).Patch(ctx, o.Name, types.StrategicMergePatchType, []byte(body), metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("setting %s=%t on the operator's Deployment %s: %w", gatewayVariable, to, o, err)
	}
	c.progressf("%s: %s is %t now", o, gatewayVariable, to)
	return nil
}

// SetEnvCommand is the command that turns the operator's half on or off by hand.
func (o Operator) SetEnvCommand(to bool) string {
	command := fmt.Sprintf("kubectl -n %s set env deployment/%s %s=%t", o.Namespace, o.Name, gatewayVariable, to)
	if o.Container != "" {
		command += " -c " + o.Container
	}
	return command
}

// enabledOperators are the operator's Deployments that are on: the one that was named, or
// those of its name in all namespaces. Who may not look finds none.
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
		return nil, fmt.Errorf("looking for the operator: %w", err)
	}
	var out []Operator
	for i := range list.Items {
		if d := &list.Items[i]; verify.OperatorEnabled(d.Spec.Template.Spec) {
			out = append(out, Operator{Namespace: d.Namespace, Name: d.Name})
		}
	}
	return out, nil
}

// withOperatorWarning adds to an installation's failure that the operator's half is on: its
// Pods carry the volume and wait for mounts that nobody makes.
func (c Cluster) withOperatorWarning(ctx context.Context, named *Operator, failure error) error {
	if cmdline.ExitCode(failure) == cmdline.ExitUsage {
		return failure // nothing was looked at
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
