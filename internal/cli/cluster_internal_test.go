package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func TestAMissingKubeconfigIsNamed(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	absent, gone := filepath.Join(t.TempDir(), "absent"), filepath.Join(t.TempDir(), "gone")
	for name, c := range map[string]struct {
		variable, context string
		message, hint     string
	}{
		"one file":            {absent, "", "KUBECONFIG names " + absent + ", which does not exist", "fix KUBECONFIG"},
		"one, with a context": {absent, "there", "KUBECONFIG names " + absent + ", which does not exist", "fix KUBECONFIG"},
		"several":             {absent + string(filepath.ListSeparator) + gone, "", "KUBECONFIG names " + absent + string(filepath.ListSeparator) + gone + ", which does not exist", "fix KUBECONFIG"},
		"a file without any":  {"/dev/null", "", "there is no cluster in /dev/null", "fix KUBECONFIG"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("KUBECONFIG", c.variable)
			_, err := (&clusterFlags{context: c.context, prefix: "example.org"}).connect()
			if err == nil || !strings.Contains(err.Error(), c.message) || !strings.Contains(cmdline.Hint(err), c.hint) {
				t.Errorf("%v\nhint: %s", err, cmdline.Hint(err))
			}
		})
	}
}
