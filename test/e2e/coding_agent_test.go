package e2e_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// forkUnderAnotherTarget prints the library that a fork's virtualenv imports. It runs outside the cluster.
const forkUnderAnotherTarget = `
"$VENV/bin/python" - <<'END'
from node_mounts import Client, Workspace
from node_mounts.sandboxes import SandboxClient
options = {"policy": "coding-agent", "namespace": "datalayer-runtimes"}
with SandboxClient(**options) as sandboxes, Client(**options) as mounts:
    sandbox = sandboxes.create_sandbox("assistants", user="ada", mounts=[Workspace("app", "app")])
    mounts.fork(sandbox.checkpoint(), sandbox, target="try", user="ada")
    print(sandbox.commands.run("../.git/venv/bin/python -c 'import inflection; print(inflection.__file__)'", cwd="/home/try/docs").stdout)
END`

// otherInstallations copies our wheel and a Git repository of this commit into the service's Pod. The repository
// is no shallow clone, because pip's partial clone of one never ends.
const otherInstallations = `
git init -q --bare node-mounts.git; mkdir committed; git -C "$REPOSITORY" archive HEAD | tar -C committed -x
git --git-dir=node-mounts.git --work-tree=committed add --all --force
git --git-dir=node-mounts.git --work-tree=committed -c user.name=test -c user.email=test@example.com commit -qm all
cp "$VENV"/*.whl .
tar -cf - node-mounts.git ./*.whl | kubectl -n coding-agent exec -i service -- tar -C /tmp -xof -
`

// runInstalled runs the README's example in a new virtualenv with $REQUIREMENT, and in an empty directory.
const runInstalled = `
kubectl -n coding-agent exec -i service -- sh -ec 'cd "$(mktemp -d)"; python3 -m venv venv
	venv/bin/pip install --quiet "$0"; venv/bin/python -' "$REQUIREMENT" <examples/coding-agent/main.py
`

// switchToGVisor makes the page's change for untrusted code, and starts again without the workspaces.
const switchToGVisor = `
kubectl apply -f - <<<'{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: gvisor}, handler: ` + gvisor + `}'
kubectl -n datalayer-runtimes delete --cascade=foreground sandboxwarmpool assistants
"$VENV/bin/python" -c 'import node_mounts; node_mounts.Client(policy="coding-agent", namespace="datalayer-runtimes").delete_user("ada")'
` + upgradeCommand + `services.coding-agent.pools.assistants.runtime=gvisor
kubectl -n datalayer-runtimes wait --for=jsonpath='{.status.readyReplicas}'=3 --timeout=10m sandboxwarmpool/assistants
kubectl -n datalayer-runtimes get pods -l mounts.datalayer.io/pool=assistants -o jsonpath='{.items[*].spec.runtimeClassName}'
`

// TestCodingAgentGuideWorksWithABucket follows the page on two nodes without a storage class. TestDocumentedCommandsWork
// runs the quickstart with a volume.
//
//soak:only operations
func TestCodingAgentGuideWorksWithABucket(t *testing.T) {
	first := startNode(t, nil)
	second, err := first.Join(within(t, 3*time.Minute), t.TempDir())
	must(t, err)
	stopAfter(t, second)
	r := newQuickstartReader(t, first, second)
	r.wantFailure(t, quickstartCommand(t), "^error: the cluster has several nodes", "^hint: .*STORE_URL")

	bucket := startBucketStore(t)
	r.env = append(r.env, "STORE_URL="+bucket.location())
	r.wantFailure(t, "echo mistake >>examples/coding-agent/values.yaml; "+quickstartCommand(t), "^error: step 5 failed")
	r.do(t, "sed -i '$d' examples/coding-agent/values.yaml")
	bucket.wantNoCredentialIn(t, "the quickstart's output", r.quickstart(t))
	r.nameImages(t, first, second)
	r.do(t, agentSandboxCommands(t, "set_secret"))
	runExamples := func(t *testing.T) {
		for i, program := range []string{"main.py", "turns.py"} {
			shown := codeBlocks(t, agentSandboxPage, "text")[i]
			if out := r.do(t, agentSandboxCommands(t, program)); !strings.HasSuffix(out, shown+"\n") {
				t.Errorf("%s prints:\n%s\nThe page shows instead:\n%s", program, out, shown)
			}
		}
	}
	runExamples(t)

	t.Run("the patch has only the fix", func(t *testing.T) {
		wantMatch(t, r.do(t, `git clone -qb main "https://$GIT_SERVER/jpvanhal/inflection.git"; cd inflection
git apply --numstat --apply ../fix.patch; "$VENV/bin/python" -m pytest -q`),
			`\A1\t1\tinflection/__init__.py\n\.`)
	})
	t.Run("a wheel and a Git URL install the client", func(t *testing.T) {
		r.do(t, otherInstallations)
		for _, requirement := range []string{"/tmp/$(echo *.whl)[sandboxes]", "node-mounts[sandboxes] @ git+file://localhost/tmp/node-mounts.git#subdirectory=python"} {
			if out := r.do(t, `REQUIREMENT="`+requirement+`"`+runInstalled); !strings.HasSuffix(out, codeBlocks(t, agentSandboxPage, "text")[0]+"\n") {
				t.Errorf("with %s, the example prints:\n%s", requirement, out)
			}
		}
	})
	t.Run("under another target, a virtualenv runs the original's code", func(t *testing.T) {
		wantMatch(t, r.do(t, codeBlocks(t, sdkPage, "sh")[0]+forkUnderAnotherTarget), "^/home/app/inflection/__init__.py$")
	})
	t.Run("verify has no warning", func(t *testing.T) { r.wantNoWarning(t) })
	// This follows verify, because the test nodes keep gVisor's default cache, of which that warns.
	t.Run("under gVisor", func(t *testing.T) {
		wantMatch(t, r.do(t, switchToGVisor), "gvisor gvisor gvisor")
		runExamples(t)
	})
	t.Run("without Python", func(t *testing.T) {
		const ready = "\nkubectl wait -n " + runtimes + " --for=condition=Ready --timeout=5m sandboxclaim/ada mountbinding/ada\n"
		commands := codeBlocks(t, claimsPage, "sh")
		r.do(t, commands[0]+"\nkubectl apply -f - <<END\n"+codeBlocks(t, claimsPage, "yaml")[0]+"\nEND"+ready+commands[1]+ready)
	})
	t.Run("everything is removed", r.quickstartClean)
}

func TestQuotedPythonIsFromTheExample(t *testing.T) {
	example, err := os.ReadFile("../../examples/coding-agent/main.py")
	must(t, err)
	for _, block := range slices.Concat(codeBlocks(t, "README.md", "python"), codeBlocks(t, agentSandboxPage, "python")) {
		for line := range strings.Lines(block) {
			code, _, _ := strings.Cut(line, "#")
			if !strings.Contains(string(example), strings.TrimSpace(code)+"\n") {
				t.Errorf("main.py has no line %q", code)
			}
		}
	}
}
