package e2e_test

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/storetest"
)

const (
	storePrefix    = "cluster/one"
	storeSecret    = "store"
	proxyContainer = "store-proxy"
	// bucketLatency is that of a cloud's bucket in the same region.
	bucketLatency = 30 * time.Millisecond
)

// bucketStore is a store in MinIO, which the Pods reach through a slow front.
type bucketStore struct {
	server *storetest.S3
	front  *storetest.Front
	// credentials are the values of all Secrets that the store has had.
	credentials []string

	mu    sync.Mutex // guards rules
	rules []faultRule
}

// faultRule decides about a request, and may block it.
type faultRule func(storetest.Request) storetest.Fault

// startBucketStore also puts the credentials into the environment of the test's commands.
func startBucketStore(t *testing.T) *bucketStore {
	t.Helper()
	s := &bucketStore{server: storetest.StartMinIO(t)}
	s.front = s.server.Front(t, node.LabAddress+":0")
	s.front.SetLatency(bucketLatency)
	s.front.SetFaults(s.applyRules)
	for name, value := range s.server.Secret() {
		t.Setenv(name, value)
		s.credentials = append(s.credentials, value)
	}
	return s
}

// values are those of the chart.
func (s *bucketStore) values() []string {
	return []string{"store.url=" + s.location(), "store.secretName=" + storeSecret}
}

func (s *bucketStore) location() string { return s.front.URL(storePrefix) }

// setSecret creates or replaces the Secret.
func (s *bucketStore) setSecret(t *testing.T, w *world, data map[string]string) {
	t.Helper()
	s.credentials = slices.AppendSeq(s.credentials, maps.Values(data))
	secrets, secret := w.api.CoreV1().Secrets(system), &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: storeSecret}, StringData: data}
	_, err := secrets.Update(within(t, time.Minute), secret, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = secrets.Create(within(t, time.Minute), secret, metav1.CreateOptions{})
	}
	must(t, err)
}

// local downloads the files.
func (s *bucketStore) local(t *testing.T, dir string) string {
	t.Helper()
	local := t.TempDir()
	for _, key := range s.server.Keys(t, path.Join(storePrefix, dir)+"/") {
		content, err := s.server.Get(key)
		if errors.Is(err, fs.ErrNotExist) { // a prune has deleted it
			continue
		}
		must(t, err)
		file := filepath.Join(local, strings.TrimPrefix(key, path.Join(storePrefix, dir)))
		must(t, os.MkdirAll(filepath.Dir(file), 0o700))
		must(t, os.WriteFile(file, content, 0o600))
	}
	return local
}

// addRule applies a rule until end is called or the test ends.
func (s *bucketStore) addRule(t *testing.T, rule faultRule) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	index := len(s.rules)
	s.rules = append(s.rules, rule)
	end = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.rules[index] = storetest.NoFaults
	}
	t.Cleanup(end)
	return end
}

func (s *bucketStore) applyRules(r storetest.Request) storetest.Fault {
	s.mu.Lock()
	rules := slices.Clone(s.rules)
	s.mu.Unlock()
	for _, rule := range rules {
		if fault := rule(r); fault != storetest.None {
			return fault
		}
	}
	return storetest.None
}

func (s *bucketStore) hang(t *testing.T, dir string) *hang {
	return s.hold(t, func(r storetest.Request) bool { return isPackIn(dir, r) })
}

func (s *bucketStore) hangWrites(t *testing.T, dir string) *hang {
	return s.hold(t, func(r storetest.Request) bool {
		return r.Operation == "PutObject" && isPackIn(dir, r)
	})
}

func isPackIn(dir string, r storetest.Request) bool {
	return strings.HasPrefix(r.Key, path.Join(storePrefix, dir)+"/") && strings.HasSuffix(r.Key, ".pack")
}

// hold blocks the requests that match. They all take effect when the hang ends, also those whose sender has died.
func (s *bucketStore) hold(t *testing.T, matches func(storetest.Request) bool) *hang {
	ended := make(chan struct{})
	h := &hang{end: sync.OnceFunc(func() { close(ended) })}
	t.Cleanup(h.end)
	s.addRule(t, func(r storetest.Request) storetest.Fault {
		if matches(r) {
			h.blocked.Add(1)
			<-ended
		}
		return storetest.None
	})
	return h
}

// wantNoCredential searches the objects of the cluster other than Secrets, and the logs of all containers on the nodes.
func (s *bucketStore) wantNoCredential(t *testing.T, nodes ...*world) {
	t.Helper()
	const kinds = "pods,daemonsets,deployments,configmaps,leases,events,mountbindings,workspaces,mountsnapshots,retaineddata"
	objects, err := nodes[0].kubectl(t, "", "get", kinds, "-A", "-o", "yaml")
	must(t, err)
	s.wantNoCredentialIn(t, "an object", objects)
	for _, w := range nodes {
		if w.ContainerLogs(proxyContainer) == "" {
			t.Errorf("%s has no log of a store proxy", w.Name())
		}
		s.wantNoCredentialIn(t, "a log on "+w.Name(), w.ContainerLogs("*"))
	}
}

func (s *bucketStore) wantNoCredentialIn(t *testing.T, place, text string) {
	t.Helper()
	for line := range strings.Lines(text) {
		if slices.ContainsFunc(s.credentials, func(value string) bool { return strings.Contains(line, value) }) {
			t.Errorf("a credential is in %s: %s", place, line)
		}
	}
}

// wantStoreVerified checks that verify has probed the bucket from each place, which is a node or a component.
func (w *world) wantStoreVerified(t *testing.T, places ...string) {
	t.Helper()
	rows := w.verify(t, 0)
	for _, place := range places {
		if !slices.ContainsFunc(rows, func(r row) bool {
			hasPassed := r.Status == "ok" && strings.Contains(r.Detail, "responds and fences")
			isThere := r.Node == place || strings.Contains(r.Detail, place)
			return hasPassed && isThere
		}) {
			t.Errorf("verify has not probed the bucket from %s: %+v", place, rows)
		}
	}
}

// attackProcesses prints a line for each process outside its own container: whether it can be read or signaled, and its
// program. The kernel requires at least as much for ptrace as for reading the link to a process's root.
const attackProcesses = `own=$(cat /proc/self/cgroup)
for process in /proc/[0-9]*; do
	cgroup=$(cat $process/cgroup) && [ "$cgroup" != "$own" ] || continue
	result=denied
	if kill -0 ${process#/proc/} || [ -d $process/root/ ] || (: <$process/environ) || (: <$process/mem); then result=reached; fi
	if [ -r $process/root/run/secrets/kubernetes.io/serviceaccount/token ]; then result=token; fi
	echo $result $(tr '\0' ' ' <$process/cmdline)
done`

// proxyReachesNoOtherProcess attacks from the store proxies of the node agents, which see all processes of their nodes.
func proxyReachesNoOtherProcess(t *testing.T, c twoNodes) {
	var fromProxies, fromControl string
	for _, w := range []*cowWorld{c.first, c.second} {
		ctx := within(t, 2*time.Minute)
		agent := w.agentPod(ctx, t)
		attack := func(container string, wrapper ...string) string {
			out, stderr, code, err := w.Exec(ctx, system, agent.Name, container, append(wrapper, "sh", "-c", attackProcesses), nil)
			if err != nil || code != 0 {
				t.Fatalf("the attack from %s exits with %d, %v: %s", container, code, err, stderr)
			}
			return out
		}
		fromProxies += attack(proxyContainer)
		fromControl += attack("driver", "chroot", "--userspec=61001:61001", "/")
	}
	const workspaceController = " /usr/local/bin/node-mounts-controller workspaces"
	if !strings.Contains(fromControl, "token"+workspaceController) {
		t.Errorf("the attack fails even with the workspace controller's UID:\n%s", fromControl)
	}
	if !strings.Contains(fromProxies, workspaceController) {
		t.Errorf("no proxy has attacked the workspace controller:\n%s", fromProxies)
	}
	for line := range strings.Lines(fromProxies) {
		if !strings.HasPrefix(line, "denied") {
			t.Errorf("the store proxy's attack succeeds: %s", line)
		}
	}
}
