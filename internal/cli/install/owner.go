package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ownershipError rewrites Helm's "invalid ownership metadata" error to name the release that owns
// the existing objects.
func (h *Helm) ownershipError(err error) error {
	currentValue := func(key string) string {
		found := regexp.MustCompile(`meta\.helm\.sh/` + key + `" must equal "[^"]*": current value is "([^"]*)"`).FindStringSubmatch(err.Error())
		if found == nil {
			return ""
		}
		return found[1]
	}
	name, namespace := currentValue("release-name"), currentValue("release-namespace")
	if name+namespace == "" {
		return cmdline.WithHint(errors.New("the agents are already installed, but not by Helm"),
			"upgrade it with the tool that installed it, such as GitOps or `kubectl apply`, or remove it first")
	}
	name, namespace = cmp.Or(name, ReleaseName), cmp.Or(namespace, h.namespace)
	err = fmt.Errorf("already installed as release %s in namespace %s", name, namespace)
	if name != ReleaseName {
		return cmdline.WithHint(err, fmt.Sprintf("upgrade it with `helm upgrade %s -n %s`, or remove it first: `helm uninstall %s -n %s`", name, namespace, name, namespace))
	}
	return cmdline.WithHint(err, fmt.Sprintf("to upgrade it, run this command with -n %s; to move it, remove it first: `node-mounts uninstall -n %s`", namespace, namespace))
}

// otherReleaseNamespaces returns the other namespaces that contain the release. It finds
// none if the user may not list admission policies and DaemonSets.
func (c Cluster) otherReleaseNamespaces(ctx context.Context) []string {
	candidates, _ := agentclient.Namespaces(ctx, c.Client, "") // with an error, the default namespace
	sets, _ := agentclient.DaemonSets(ctx, c.Client, candidates)
	var found []string
	for _, s := range sets {
		if s.Annotations[releaseNameAnnotation] == ReleaseName && s.Namespace != c.Helm.namespace {
			found = append(found, s.Namespace)
		}
	}
	return found
}

// otherNamespaceHint is the hint for an uninstall in a namespace without the release.
func (c Cluster) otherNamespaceHint(ctx context.Context) string {
	if others := c.otherReleaseNamespaces(ctx); len(others) > 0 {
		return "the release is in another namespace: `node-mounts uninstall -n " + strings.Join(others, "` or `node-mounts uninstall -n ") + "`"
	}
	return "-n selects the namespace of the release: `helm list -A` shows it"
}
