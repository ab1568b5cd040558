package e2e_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
)

const productionPage = "docs/operations/production.md"

// offlineVirtualenv gives pip the wheels of the test's Python image in place of PyPI.
const offlineVirtualenv = `
mkdir archive; tar -C archive -xf "$PYTHON_IMAGE"
for blob in archive/blobs/sha256/*; do tar -xf "$blob" ./wheels 2>/dev/null || true; done
python3 -m venv venv
`

// upgradeBesideASandbox changes the chart's image while a sandbox has a process and an unsaved file.
const upgradeBesideASandbox = `
export NODE_MOUNTS_TOKEN_KEY=$(kubectl -n coding-agent get secret sandbox-token-key -o jsonpath='{.data.key}' | base64 -d)
python3 - <<'END'
import json, subprocess, time
from node_mounts import Secret, Workspace
from node_mounts.sandboxes import SandboxClient

def warm_images():
    command = "kubectl -n datalayer-runtimes get pods -o json -l agents.x-k8s.io/warm-pool-sandbox --field-selector status.phase=Running"
    return [pod["spec"]["initContainers"][0]["image"].rpartition(":")[2] for pod in json.loads(subprocess.check_output(command.split()))["items"]]

with SandboxClient(policy="coding-agent", namespace="datalayer-runtimes") as sandboxes:
    running = sandboxes.create_sandbox("assistants", user="ada", mounts=[Secret("keys", "$(user)-keys"), Workspace("app", "app")])
    pid = running.commands.run("cat hello >copy; sleep 1000 >/dev/null 2>&1 & echo $!").stdout.strip()
    subprocess.run("helm upgrade node-mounts charts/node-mounts -n node-mounts-system --wait -f values.yaml --set image.tag=v2".split(), check=True)
    while warm_images() != ["v2"] * 3:
        time.sleep(1)
    print("after the upgrade:", running.commands.run(f"kill -0 {pid} && cat copy").stdout, end="")
    new = sandboxes.create_sandbox("assistants", user="bob", mounts=[Secret("keys", "$(user)-keys", optional=True), Workspace("app", "app", size="64Mi")])
    print("a new user:", new.commands.run("ls /home/keys; echo no keys").stdout, end="")
    subprocess.run("bin/node-mounts status --user ada --workspace app -n datalayer-runtimes".split(), check=True)
END
`

// TestOneValuesFileReachesAFirstSandbox runs all commands of the page on a node that has only agent-sandbox.
//
//soak:only operations
func TestOneValuesFileReachesAFirstSandbox(t *testing.T) {
	n := startNode(t, nil)
	r := newQuickstartReader(t, n)
	bucket := startBucketStore(t)
	const registry, tag = publicRegistryHost + "/team", "unknown" // the Dockerfile's default, whose layers exist
	values := strings.NewReplacer(
		"registry.example.com/node-mounts, tag: v1", registry+"/node-mounts, tag: "+tag,
		"s3://acme-workspaces/store?region=eu-west-1", bucket.location(), "registry.example.com/agent:v1", "python:3.11",
	).Replace(codeBlocks(t, productionPage, "yaml")[0])
	must(t, os.WriteFile(filepath.Join(r.dir, "values.yaml"), []byte(values), 0o600))
	blocks := commandBlocks(t, productionPage, "")
	build, first, check, deletion := blocks[0], blocks[1], blocks[2], blocks[3]
	if commands := strings.Count(strings.ReplaceAll(first, "\\\n", ""), "\n"); commands > 5 {
		t.Errorf("a first sandbox takes %d commands", commands)
	}
	const nextVersion = `docker tag "$REGISTRY/node-mounts:$TAG" "$REGISTRY/node-mounts:v2"; docker push "$REGISTRY/node-mounts:v2"`
	r.env = slices.Concat(r.env, []string{
		"TAG=" + tag, "BUILD=" + build + nextVersion, "PYTHON_IMAGE=" + assets.Path(t, "coding-agent", "python.tar"),
		"PIP_NO_INDEX=1", "PIP_FIND_LINKS=" + filepath.Join(r.dir, "wheels"),
	})
	r.timeout = 15 * time.Minute
	r.do(t, offlineVirtualenv+`kubectl apply --server-side -f "$AGENT_SANDBOX_MANIFEST"`)
	r.do(t, withDocker(t)+`bash -euc "$BUILD"`)

	const activate = ". venv/bin/activate\n"
	out := r.do(t, activate+first)
	bucket.wantNoCredentialIn(t, "the page's output", out)
	wantMatch(t, out, `^working in /home/app, with a key$`)
	wantMatch(t, r.do(t, check), `^ada +coding-agent +1 .* 1.8 GiB of 1 TiB`)
	wantMatch(t, r.do(t, activate+upgradeBesideASandbox),
		`^after the upgrade: working in /home/app, with a key$`, `^a new user: no keys$`, `^app +ada +Mounted `)
	wantMatch(t, r.do(t, "helm get manifest node-mounts -n "+system), `^kind: MountPolicy$`)
	r.do(t, deletion)
	wantMatch(t, r.do(t, "bin/node-mounts usage --user ada -n "+runtimes), "^no objects of users")
}
