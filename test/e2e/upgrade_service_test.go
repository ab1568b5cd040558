package e2e_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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

// startService renders its pools with the previous chart. Helm does not own them, so their Pods keep the previous images.
func (c *upgradeWorld) startService(t *testing.T) *upgradeService {
	t.Helper()
	s := &upgradeService{sdkWorld: sdkWorld{world: c.first.world}}
	s.createAdmin(t)
	s.logInAsService(t)
	s.service.env = append(s.service.env, "REGISTRY="+rootRegistry)
	forwardRegistry(t, c.second.Node, publicRegistryHost)
	pushTinyImage(t)
	for pool, values := range map[string]string{"assistants": "image: " + sandboxImage, "any-image": "root: true"} {
		for _, name := range []string{pool, pool + "-for-sleepers"} {
			manifests := renderPoolOf(t, c.previous+"/charts/node-mounts", previousImage, name, values+", replicas: 1")
			guideUser{w: s.world}.kubectl(t, manifests, "apply", "-f", "-")
			s.warmUp(t, name, 1)
			s.pools = append(s.pools, name)
		}
	}

	s.service.env = append(s.service.env, "GIT_URL="+c.first.app().Source, "GIT_COMMIT="+c.first.commit,
		"STATE="+filepath.Join(t.TempDir(), "state"), fmt.Sprint("EDITS=", soak.Size(10, 100)))
	s.process = exec.CommandContext(t.Context(), c.previous+"/bin/venv/bin/python", "-u", "-W", "error::UserWarning", "upgrade_service.py", "serve")
	s.process.Dir, s.process.Stderr = "testdata/sdk", t.Output()
	s.process.Env = slices.Concat(os.Environ(), s.service.env,
		[]string{"KUBECONFIG=" + s.service.kubeconfig, "PATH=" + installed("kubernetes") + ":" + os.Getenv("PATH"), "POOL=assistants"})
	requests, err := s.process.StdinPipe()
	must(t, err)
	responses, err := s.process.StdoutPipe()
	must(t, err)
	s.requests, s.responses = requests, bufio.NewScanner(responses)
	must(t, s.process.Start())
	t.Cleanup(func() { _ = s.process.Wait() }) // killed by its context, unless finish has ended it
	return s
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
