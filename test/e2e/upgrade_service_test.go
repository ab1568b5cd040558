package e2e_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/soak"
)

// upgradeService is one process of testdata/sdk/upgrade_service.py, with the previous version's client.
type upgradeService struct {
	sdkWorld
	pools     []string
	process   *exec.Cmd
	requests  io.WriteCloser
	responses *bufio.Scanner
}

// startService gives the service the account, the policy and the pools that the previous version documents.
func (c *upgradeWorld) startService(t *testing.T) *upgradeService {
	t.Helper()
	repository, err := filepath.Abs("../..")
	must(t, err)
	checkout, err := filepath.Rel(repository, c.previous)
	must(t, err)
	s := &upgradeService{sdkWorld: sdkWorld{world: c.first.world}}
	s.agentSandbox(t)
	s.createAdmin(t)
	s.admin.do(t, `kubectl create namespace coding-agent
cd "`+c.previous+`/examples/coding-agent"
kubectl apply -f policy.yaml -f account.yaml`)
	s.admin.do(t, commandsWith(t, checkout+"/docs/reference/sandboxes.md", "openssl genrsa"))
	s.admin.do(t, strings.ReplaceAll(commandsWith(t, checkout+"/"+rootPage, "patch mountpolicy"), "docker.io/library", rootRegistry))
	s.logInAsService(t)
	s.service.env = append(s.service.env, "REGISTRY="+rootRegistry)
	s.admin.do(t, fmt.Sprintf(`kubectl patch mountpolicy coding-agent --type=json -p '[{"op": "add", "path": "/spec/allow/-",
  "value": {"git": {"url": %q}, "copyOnWrite": {"maxSize": "1Gi"}}}]'`, c.first.app().Source))
	forwardRegistry(t, c.second.Node, publicRegistryHost)
	pushTinyImage(t)
	for example, pool := range map[string]string{"coding-agent": "assistants", "root": "any-image"} {
		manifest, err := os.ReadFile(filepath.Join(c.previous, "examples", example, "pool.yaml"))
		must(t, err)
		for _, suffix := range []string{"", "-for-sleepers"} {
			guideUser{w: s.world}.kubectl(t, previousPool(string(manifest), suffix), "apply", "-f", "-")
			s.warmUp(t, pool+suffix, 1)
			s.pools = append(s.pools, pool+suffix)
		}
	}

	s.service.env = append(s.service.env, "GIT_URL="+c.first.app().Source, "GIT_COMMIT="+c.first.commit,
		"STATE="+filepath.Join(t.TempDir(), "state"), fmt.Sprint("EDITS=", soak.Size(10, 100)))
	s.process = exec.CommandContext(t.Context(), c.previous+"/bin/venv/bin/python", "-u", "-W", "error::UserWarning", "upgrade_service.py", "serve")
	s.process.Dir, s.process.Stderr = "testdata/sdk", t.Output()
	s.process.Env = slices.Concat(os.Environ(), s.service.env,
		[]string{"KUBECONFIG=" + s.service.kubeconfig, "PATH=" + installed("kubernetes") + ":" + os.Getenv("PATH"), "POOL=assistants"})
	s.requests, err = s.process.StdinPipe()
	must(t, err)
	responses, err := s.process.StdoutPipe()
	must(t, err)
	s.responses = bufio.NewScanner(responses)
	must(t, s.process.Start())
	t.Cleanup(func() { _ = s.process.Wait() }) // killed by its context, unless finish has ended it
	return s
}

// previousPool gives an example's pool the previous images, one warm Pod, and a suffix for the names of its objects.
func previousPool(manifest, suffix string) string {
	for pattern, replacement := range map[string]string{
		`(ghcr.io/datalayer/node-mounts(-root)?):\S+`: "$1:previous",
		`image: python:\S+`:                           "image: " + sandboxImage,
		`replicas: \d+`:                               "replicas: 1",
		`name: (assistants?|any-image)\b`:             "${0}" + suffix,
	} {
		manifest = regexp.MustCompile(pattern).ReplaceAllString(manifest, replacement)
	}
	return manifest
}

// call sends a request to the process, and waits for the response.
func (s *upgradeService) call(t *testing.T, request string) {
	t.Helper()
	_, err := fmt.Fprintln(s.requests, request)
	if err != nil || !s.responses.Scan() {
		t.Fatalf("the service has failed at %q: %v", request, s.process.Wait())
	}
	t.Logf("the service: %s", s.responses.Text())
}

// finish replaces the process by one with the current client, which ends all sandboxes.
func (s *upgradeService) finish(t *testing.T) {
	t.Helper()
	must(t, s.requests.Close())
	must(t, s.process.Wait())
	t.Log(s.python(t, "assistants", "-W error::UserWarning upgrade_service.py continue"))
	for _, pool := range s.pools {
		s.unmake(t, "SandboxWarmPool", pool)
	}
}
