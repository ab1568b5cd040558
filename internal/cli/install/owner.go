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

// ownershipError names the release that has made the objects before. Helm tells of their
// annotations.
func (h *Helm) ownershipError(err error) error {
	is := func(key string) string {
		found := regexp.MustCompile(`meta\.helm\.sh/` + key + `" must equal "[^"]*": current value is "([^"]*)"`).FindStringSubmatch(err.Error())
		if found == nil {
			return ""
		}
		return found[1]
	}
	name, namespace := is("release-name"), is("release-namespace")
	if name+namespace == "" {
		return cmdline.WithHint(errors.New("it is installed already, and not by Helm"),
			"change it where it came from, such as GitOps or `kubectl apply`, or remove it there first")
	}
	name, namespace = cmp.Or(name, ReleaseName), cmp.Or(namespace, h.namespace)
	err = fmt.Errorf("it is installed already: release %s in namespace %s", name, namespace)
	if name != ReleaseName {
		return cmdline.WithHint(err, fmt.Sprintf("change it with `helm upgrade %s -n %s`, or remove it first: `helm uninstall %s -n %s`", name, namespace, name, namespace))
	}
	return cmdline.WithHint(err, fmt.Sprintf("to change it, repeat this command with -n %s; to move it, remove it first: `node-mounts uninstall -n %s`", namespace, namespace))
}

// otherNamespaceHint says where the release is that is not in this namespace. Who may not list
// admission policies and DaemonSets is told how to find it.
func (c Cluster) otherNamespaceHint(ctx context.Context) string {
	candidates, _ := agentclient.Namespaces(ctx, c.Client, "") // the default is still worth a look
	sets, err := agentclient.DaemonSets(ctx, c.Client, candidates)
	var found []string
	for _, s := range sets {
		if s.Annotations[releaseNameAnnotation] == ReleaseName {
			found = append(found, "`node-mounts uninstall -n "+s.Namespace+"`")
		}
	}
	if err != nil || len(found) == 0 {
		return "-n chooses the namespace of the release: `helm list -A` shows where it is"
	}
	return "it is in another namespace: " + strings.Join(found, " or ")
}
