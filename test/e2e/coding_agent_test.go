package e2e_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
)

// codingAgentEnv is the directory that tools/coding-agent-assets fills.
const codingAgentEnv = "NODE_MOUNTS_CODING_AGENT"

// offlineStubs follow shellStubs, and replace the internet, which test nodes lack. A local server stands in for
// github.com, so the chart has to allow and trust it, and another for the model. agent-sandbox's manifests come from its
// source. pip is real, but installs from a directory of wheels.
const offlineStubs = `
git() {
	mkdir node-mounts && cp -r "$REPOSITORY"/{charts,docs,examples} node-mounts/
	tar c -C "$REPOSITORY" --exclude='.*_cache' python | tar x -C node-mounts
	sed -i "s,https://github.com/,https://$GIT_SERVER/," node-mounts/examples/coding-agent/*.*
	for variable in GIT_SSL_NO_VERIFY=1 OPENAI_AGENTS_DISABLE_TRACING=1 OPENAI_BASE_URL=$MODEL_SERVER; do
		sed -i "s|^      env:|&\n        - {name: ${variable%=*}, value: '${variable#*=}'}|" node-mounts/examples/coding-agent/service.yaml
	done
}
helm() {
	kubectl create configmap git-ca -n node-mounts-system --from-file=ca.crt="$GIT_SSL_CAINFO"
	command helm "$@" --set "kinds.git.caConfigMap=git-ca,kinds.git.allow={$GIT_SERVER}"
}
kubectl() { command kubectl "${@/#https:*sandbox-with-extensions.yaml/$AGENT_SANDBOX}"; }
`

// forkUnderAnotherTarget prints the library that a fork's virtualenv imports. It runs outside the cluster.
const forkUnderAnotherTarget = `
"$` + venvEnv + `/bin/python" - <<'END'
from node_mounts import Client, Workspace
from node_mounts.sandboxes import SandboxClient
options = {"policy": "coding-agent", "namespace": "datalayer-runtimes"}
with SandboxClient(**options) as sandboxes, Client(**options) as mounts:
    sandbox = sandboxes.create_sandbox("assistants", user="ada", mounts=[Workspace("app", "ada-app")])
    mounts.fork(sandbox.checkpoint(), sandbox, target="try", user="ada")
    print(sandbox.commands.run("../.git/venv/bin/python -c 'import inflection; print(inflection.__file__)'", cwd="/home/try/docs").stdout)
END`

// switchToGVisor makes the page's change for untrusted code, and starts again without the workspaces.
const switchToGVisor = `
kubectl apply -f - <<<'{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: gvisor}, handler: ` + gvisor + `}'
kubectl -n datalayer-runtimes delete --cascade=foreground sandboxwarmpool assistants
"$` + venvEnv + `/bin/python" -c 'import node_mounts; node_mounts.Client(namespace="datalayer-runtimes").delete_user("ada")'
sed -i 's/^    spec:/&\n      runtimeClassName: gvisor/' examples/coding-agent/pool.yaml
kubectl apply -f examples/coding-agent/pool.yaml
kubectl -n datalayer-runtimes wait --for=jsonpath='{.status.readyReplicas}'=3 --timeout=10m sandboxwarmpool/assistants
kubectl -n datalayer-runtimes get pods -l app=assistant -o jsonpath='{.items[*].spec.runtimeClassName}'
`

// TestCodingAgentGuideWorksAsPrinted pastes the page's commands in their order, on an empty cluster like that of kind.
//
//soak:only guides
func TestCodingAgentGuideWorksAsPrinted(t *testing.T) {
	n := startNode(t, nil)
	provision(t, n)
	followCodingAgentGuide(t, newOfflineReader(t, n), "store.url")
}

// TestCodingAgentGuideWorksWithABucket has two nodes, and no storage class.
//
//soak:only guides
func TestCodingAgentGuideWorksWithABucket(t *testing.T) {
	first := startNode(t, nil)
	second, err := first.Join(within(t, 3*time.Minute), t.TempDir())
	must(t, err)
	stopAfter(t, second)
	r := newOfflineReader(t, first, second)
	r.env = append(r.env, "STORE_URL="+startBucketStore(t).location())
	followCodingAgentGuide(t, r, "volume.yaml")
}

// followCodingAgentGuide skips the block that contains otherStore, which is the alternative that the reader does not choose.
func followCodingAgentGuide(t *testing.T, r reader, otherStore string) {
	blocks := slices.DeleteFunc(codeBlocks(t, agentSandboxPage, "sh"), func(block string) bool { return strings.Contains(block, otherStore) })
	install, examples := blocks[:len(blocks)-2], blocks[len(blocks)-2:]
	t.Log(r.do(t, shellStubs+offlineStubs+strings.Join(install, "\n")))
	r.dir = filepath.Join(r.dir, "node-mounts")
	runExamples := func(t *testing.T) {
		for i, shown := range codeBlocks(t, agentSandboxPage, "text") {
			if out := r.do(t, examples[i]); !strings.HasSuffix(out, shown+"\n") {
				t.Errorf("example %d prints:\n%s\nThe page shows instead:\n%s", i+1, out, shown)
			}
		}
	}
	runExamples(t)

	t.Run("a second run prints what the README shows", func(t *testing.T) {
		command, shown, _ := strings.Cut(codeBlocks(t, "README.md", "console")[0], "\n")
		if out := r.do(t, strings.TrimPrefix(command, "$ ")); out != shown+"\n" {
			t.Errorf("it prints:\n%s", out)
		}
	})
	t.Run("the patch has only the fix and its test", func(t *testing.T) {
		wantMatch(t, r.do(t, `git clone -qb main "https://$GIT_SERVER/jpvanhal/inflection.git"; cd inflection
git apply --numstat --apply ../fix.patch; "$`+venvEnv+`/bin/python" -m pytest -q`),
			`\A1\t1\tinflection/__init__.py\n4\t0\ttest_hero.py\n\.`)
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
}

// newOfflineReader provides what offlineStubs need in an empty cluster.
func newOfflineReader(t *testing.T, nodes ...*node.Node) reader {
	assets := os.Getenv(codingAgentEnv)
	for _, n := range nodes {
		tag(t, n, importAgent(t, n), releasedImage)
		must(t, n.Import(within(t, 5*time.Minute), assets+"/python.tar"))
		importSandboxd(t, n)
	}

	root := t.TempDir()
	repo := gitserver.NewRepository(t, root, "jpvanhal/inflection.git")
	repo.Git("--work-tree="+assets+"/repository", "add", "--all")
	// The source release lacks the repository's .gitignore.
	must(t, os.WriteFile(root+"/.gitignore", []byte("*.egg-info/\n__pycache__/\n"), 0o644))
	repo.Git("--work-tree="+root, "add", root+"/.gitignore")
	repo.Git("tag", "0.5.1", repo.Commit("main", repo.Git("write-tree")))
	server := &gitserver.HTTPS{ListenAddr: netip.MustParseAddrPort(node.LabAddress + ":" + ports.Reserve(t))}
	server.Start(t, root)
	must(t, os.WriteFile(root+"/ca.crt", server.CA(), 0o644))
	must(t, os.WriteFile(root+"/agent-sandbox.yaml", []byte(agentSandboxManifest(t)), 0o644))
	return reader{dir: t.TempDir(), kubeconfig: nodes[0].Kubeconfig(), timeout: 30 * time.Minute, env: []string{
		"GIT_SERVER=" + server.ListenAddr.String(), "GIT_SSL_CAINFO=" + root + "/ca.crt", "AGENT_SANDBOX=" + root + "/agent-sandbox.yaml",
		"MODEL_SERVER=" + startScriptedModel(t), "OPENAI_API_KEY=" + modelKey,
	}}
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
