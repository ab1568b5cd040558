package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

const pythonPage = "docs/guides/python.md"

// ordinaryUser may use the page's policy for the Pod "own".
const ordinaryUser = `
kubectl create serviceaccount user -n assistants
kubectl apply -n datalayer-runtimes -f - <<'END'
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: user}
rules:
  - {apiGroups: [mounts.datalayer.io], resources: [mountpolicies], resourceNames: [assistants], verbs: [use]}
  - {apiGroups: [""], resources: [pods], resourceNames: [own], verbs: [get]}
  - {apiGroups: [""], resources: [pods/exec], resourceNames: [own], verbs: [get, create]}
END
kubectl create rolebinding user -n datalayer-runtimes --role user --serviceaccount assistants:user
kubectl create rolebinding user-mounts -n datalayer-runtimes --clusterrole node-mounts-user --serviceaccount assistants:user
`

// followPythonGuide runs the page's examples as its service, with the pool and the Secret of the guide user ada.
func followPythonGuide(t *testing.T, w *world) {
	r := reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig()}
	r.follow(t, pythonPage, "2. Give your service its rights")
	service := r.saveKubeconfig(t, "assistants", "service")
	examples := codeBlocks(t, pythonPage, "python")
	for i, want := range []string{"installed\nagent\nkeys\n", "mounted work\n"} {
		example := strings.ReplaceAll(examples[i], `create_sandbox("assistants"`, `create_sandbox("ada-applications"`)
		if out, err := service.run(t, `"$VENV/bin/python" -`, example); err != nil || !strings.Contains(out, want) {
			t.Fatalf("example %d: %v\n%s", i+1, err, out)
		}
	}
	r.do(t, "kubectl wait --for=delete -n "+runtimes+" --timeout=60s mountsnapshot/"+objectname.Prefix("assistants", "ada")+"prepared $(kubectl get mountbindings -n "+runtimes+" -o name | grep sandbox-claim-)")

	r.do(t, ordinaryUser)
	p := w.run(t, pooled(t, "own", nil))
	r.saveKubeconfig(t, "assistants", "user").do(t, `"$VENV/bin/python" "$REPOSITORY/test/e2e/testdata/ordinary_user.py"`)
	w.remove(t, p)
}

// codeBlocks returns a page's blocks in one language.
func codeBlocks(t *testing.T, page, language string) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", page))
	must(t, err)
	blocks := strings.Split(string(text), "\n```"+language+"\n")[1:]
	for i := range blocks {
		blocks[i], _, _ = strings.Cut(blocks[i], "\n```")
	}
	return blocks
}

// do runs a script that must succeed, and returns its output.
func (r reader) do(t *testing.T, script string) string {
	t.Helper()
	out, err := r.run(t, script, "")
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// saveKubeconfig writes ACCOUNT.kubeconfig for a service account, and returns a reader that uses it.
func (r reader) saveKubeconfig(t *testing.T, namespace, account string) reader {
	t.Helper()
	r.do(t, fmt.Sprintf(`token=$(kubectl create token %[2]s -n %[1]s)
cp "$KUBECONFIG" %[2]s.kubeconfig
export KUBECONFIG=%[2]s.kubeconfig
kubectl config set-credentials service-account --token="$token"
kubectl config set-context --current --user=service-account`, namespace, account))
	r.kubeconfig = filepath.Join(r.dir, account+".kubeconfig")
	return r
}
