package system_test

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// This file has what the writer of a release's fixtures shares with their readers. testdata/releases/README.md
// describes the fixtures.

// These values are in the fixtures, so they cannot change.
const (
	storeNamespace    = "team"
	nodeNamespace     = "lab"
	releaseUser       = "ada"
	releasePolicy     = "sandboxes"
	releaseGeneration = 1
)

// releaseWorld is a node with its store and an empty Git server. Only its methods start an agent or a controller.
type releaseWorld struct {
	*workspaceWorld // has no Pod
	store           string
	git             *gitserver.HTTPS
	repositories    string
	generation      int64
	controllers     []*agenttest.Process
}

// newReleaseWorld needs the kubeconfig of an agent in the namespace.
func newReleaseWorld(t *testing.T, c *cluster, api client.Client, namespace, kubeconfig string) *releaseWorld {
	n := c.node(t)
	n.namespace, n.kubeconfig = namespace, kubeconfig
	n.made = filepath.Join(n.SharedVolume, storedir.Reserved)
	r := &releaseWorld{
		workspaceWorld: &workspaceWorld{cowPod: &cowPod{pod: &pod{n: n}, t: t}, api: api},
		store:          filepath.Join(n.SharedVolume, storedir.Root), git: &gitserver.HTTPS{}, repositories: t.TempDir(),
	}
	must(t, os.MkdirAll(r.store, 0o700))
	r.git.Start(t, r.repositories)
	return r
}

func (r *releaseWorld) runAgent() {
	ca := filepath.Join(r.t.TempDir(), "ca.pem")
	must(r.t, os.WriteFile(ca, r.git.CA(), 0o644))
	inGeneration := func(c *agentconfig.Config) { c.Store.Generation = r.generation }
	options := agentOptions{config: []agenttest.Configure{agenttest.Git(r.git.Address(), ca), inGeneration}}
	if r.agentPod != nil {
		options.podUID = string(r.agentPod.UID)
	}
	r.startAgent(options)
}

// runAll starts the agent and both controllers.
func (r *releaseWorld) runAll() {
	if r.node == nil {
		r.createNode()
		r.createAgentPod()
	}
	r.runAgent()
	r.runController("controller", "--workspaces")
	r.runController(workspaceAccount, "workspaces", "--release-namespace="+r.n.namespace, "--agent-selector=app=agent", sharesNodes,
		"--root="+r.store, fmt.Sprint("--store-generation=", r.generation))
}

func (r *releaseWorld) runController(account string, args ...string) {
	cmd := exec.Command("/proc/self/exe", append(args, "--namespace="+r.n.namespace, "--metrics-listen=0", "--health-listen=0")...)
	cmd.Env = append(os.Environ(), controllerEnv+"=1", "KUBECONFIG="+r.n.c.server.Kubeconfig(r.t, account))
	process := agenttest.StartProcess(r.t, cmd, testTimeout)
	r.controllers = append(r.controllers, process)
	r.t.Cleanup(func() {
		process.Kill()
		if r.t.Failed() {
			r.t.Logf("the log of the controller %s:\n%s", args[0], process.Log())
		}
	})
}

func (r *releaseWorld) killAll() {
	for _, process := range r.controllers {
		process.Kill()
	}
	r.n.agent.Kill()
}

// glob returns the files of the agent that match.
func (r *releaseWorld) glob(patterns ...string) (paths []string) {
	for _, pattern := range patterns {
		found, err := filepath.Glob(filepath.Join(r.n.Root, pattern))
		must(r.t, err)
		paths = append(paths, found...)
	}
	return paths
}

// run runs the CLI.
func (r *releaseWorld) run(status int, want string, args ...string) {
	r.t.Helper()
	var out strings.Builder
	got := cli.Run(r.t.Context(), cli.Invocation{Args: append([]string{"node-mounts"}, args...), Out: &out, Err: &out})
	if got != status || !strings.Contains(out.String(), want) {
		r.t.Fatalf("%q exits with %d; want %d and %q:\n%s", args, got, status, want, &out)
	}
}

// choose lets a workspace continue with one of its two directories.
func (r *releaseWorld) choose(id string) {
	r.t.Helper()
	r.run(0, "continues with", "retained", "choose", id, "-n", r.n.namespace, "--kubeconfig", r.n.c.server.Kubeconfig(r.t, "controller"))
}

// mount mounts a workspace at "w" in a new Pod.
func (r *releaseWorld) mount(workspace string, template v1alpha1.WorkspaceTemplate) *workspaceWorld {
	r.t.Helper()
	w := &workspaceWorld{cowPod: &cowPod{pod: r.n.run(strings.ToLower(rand.Text())), t: r.t}, api: r.api}
	w.patch(&corev1.Pod{ObjectMeta: w.meta(w.name)}, fmt.Sprintf(`{"metadata": {"labels": {%q: "true"}}}`, w.n.c.names.Label))
	w.workspace = &v1alpha1.Workspace{ObjectMeta: w.meta(workspace)}
	w.binding = w.bind(v1alpha1.Mount{Target: "w", Workspace: &v1alpha1.WorkspaceSource{Name: workspace, Template: &template}})
	w.awaitMount()
	return w
}

// bind adds a mount to the Pod, and waits for it.
func (w *workspaceWorld) bind(m v1alpha1.Mount) *v1alpha1.MountBinding {
	w.t.Helper()
	binding := &v1alpha1.MountBinding{ObjectMeta: w.meta(w.name + "-" + m.Target)}
	binding.Spec.Access = v1alpha1.Access{User: releaseUser, Policy: releasePolicy}
	binding.Spec.Pods.Name = w.name
	binding.Spec.Mounts = []v1alpha1.Mount{m}
	must(w.t, w.api.Create(w.t.Context(), binding))
	w.awaitReady(binding, &binding.Status.Conditions, v1alpha1.ReasonMounted, "")
	return binding
}

func createReleasePolicy(t *testing.T, api client.Client) {
	p := &v1alpha1.MountPolicy{}
	p.Name = releasePolicy
	p.Spec.Allow = []v1alpha1.Rule{
		{Empty: &v1alpha1.EmptySource{}},
		{Git: &v1alpha1.GitRule{URL: "**"}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: quantity("1Gi")}},
	}
	must(t, api.Create(t.Context(), p))
}

// fixtureFacts is the file facts.json of a fixture.
type fixtureFacts struct {
	// Listings are those of listFiles. The keys are WORKSPACE/CHECKPOINT and SNAPSHOT for a store, and targets for a node.
	Listings map[string][]string

	// A store has these. The objects are as the API server returned them.
	Cluster    string                   `json:",omitempty"`
	Workspaces []v1alpha1.Workspace     `json:",omitempty"`
	Snapshots  []v1alpha1.MountSnapshot `json:",omitempty"`
	// SetAside is the ID of the other directory of the workspace "twice". c6b5ad0b has none.
	SetAside string `json:",omitempty"`

	// A node has these. Grant is the Pod's annotation, and Bases has the directory that each copy had mounted as its base.
	NodeDir, BootID, PodName, PodUID, Grant string            `json:",omitempty"`
	Bases                                   map[string]string `json:",omitempty"`
	// ReleasedGrant is that of an ended Pod whose workspaces the node has cached. c6b5ad0b has none.
	ReleasedGrant string `json:",omitempty"`
}

// listFiles returns a line for each file beneath dir, with all that a save must keep of it.
func listFiles(t *testing.T, dir string) (lines []string) {
	t.Helper()
	firstLinks := map[uint64]string{}
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}
		var st unix.Stat_t
		must(t, unix.Lstat(path, &st))
		name := path[len(dir)+1:]
		line := fmt.Sprintf("%q %o %d:%d %d", name, st.Mode, st.Uid, st.Gid, st.Mtim.Nano())
		if target, err := os.Readlink(path); err == nil {
			line += fmt.Sprintf(" -> %q", target)
		}
		if entry.Type().IsRegular() {
			content, err := os.ReadFile(path)
			must(t, err)
			line += fmt.Sprintf(" %d %.8x", len(content), sha256.Sum256(content))
			if st.Blocks*512 < st.Size/2 {
				line += " sparse"
			}
			if first, isLink := firstLinks[st.Ino]; isLink {
				line += fmt.Sprintf(" = %q", first)
			} else if st.Nlink > 1 {
				firstLinks[st.Ino] = name
			}
		}
		lines = append(lines, line+listXattrs(t, path))
		return nil
	}))
	return lines
}

func listXattrs(t *testing.T, path string) (text string) {
	buffer := make([]byte, 4096)
	size, err := unix.Llistxattr(path, buffer)
	must(t, err)
	for _, name := range slices.Sorted(strings.SplitSeq(string(buffer[:size]), "\x00")) {
		if strings.HasPrefix(name, "user.") {
			size, err := unix.Lgetxattr(path, name, buffer)
			must(t, err)
			text += fmt.Sprintf(" %s=%.8x", name, sha256.Sum256(buffer[:size]))
		}
	}
	return text
}

// rawHead is the newest record of a directory, read as docs/reference/store-format.md says and without the store's code.
type rawHead map[string]any

func readRawHead(t *testing.T, dir string) (head rawHead) {
	t.Helper()
	files, err := os.ReadDir(filepath.Join(dir, "records"))
	must(t, err)
	highest := 0
	for _, file := range files {
		var number int
		if _, err := fmt.Sscanf(file.Name()+"\n", "%d.json\n", &number); err == nil {
			highest = max(highest, number)
		}
	}
	content, err := os.ReadFile(fmt.Sprintf("%s/records/%d.json", dir, highest))
	if errors.Is(err, fs.ErrNotExist) && highest > 0 { // two commits have followed
		return readRawHead(t, dir)
	}
	must(t, err)
	line, _, _ := strings.Cut(string(content), "\n")
	must(t, json.Unmarshal([]byte(line), &head))
	return head
}

// checkpoints returns the numbers of those that are kept, the oldest first.
func (h rawHead) checkpoints() (numbers []int64) {
	list, _ := h["checkpoints"].([]any)
	for _, c := range list {
		numbers = append(numbers, int64(c.(map[string]any)["number"].(float64)))
	}
	return numbers
}

func (r *releaseWorld) storeDir(id string) string { return filepath.Join(r.store, r.n.namespace, id) }

// shell runs a script in dir, with the further arguments as $1 and so on.
func shell(t *testing.T, dir, script string, args ...string) {
	t.Helper()
	cmd := exec.Command("bash", append([]string{"-ec", script, "bash"}, args...)...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// tarCommand keeps holes, owners, exact times and the overlay's extended attributes.
const tarCommand = "tar --format=posix --xattrs --xattrs-include='*' --numeric-owner"
