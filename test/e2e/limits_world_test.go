package e2e_test

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/s3test"
)

// teamsWorld is the cluster of "Several teams". Ada of the team red takes what she can, and Cy of the team blue works.
type teamsWorld struct {
	*holderWorld
	ada, cy *teamUser
	// pods are by name. Ada has several, because one limit of a Pod would keep her from reaching the next.
	pods map[string]*corev1.Pod
	// stalled counts the fetches of the repository stalls.git that are in progress. None completes.
	stalled  atomic.Int32
	stalling *gitserver.Repository
	s3       *s3test.Server
	rounds   int // of blueWorks
}

// teamUser has only the rights that the guide gives.
type teamUser struct {
	reader
	api       kubernetes.Interface
	bindings  *client.MountBindings
	snapshots *client.Snapshots
	access    v1alpha1.Access
}

// teamsSetup extends the guide's policies to the test's servers, and Ada's and Cy's rights to their further Pods.
const teamsSetup = `
allow() { kubectl patch mountpolicy $1 --type json -p "[{op: add, path: /spec/allow/-, value: $2}]"; }
allow researchers '{empty: {}}'
allow researchers "{git: {url: '$GIT*'}}"
allow researchers "{image: {reference: '$PUBLIC/teams/**'}}"
allow researchers "{image: {reference: '$PRIVATE/private/**'}}"
allow researchers "{bucket: {name: $BUCKET, secretNames: [session]}, readOnly: false}"
allow researchers '{secret: {name: large}}'
allow red-tools '{empty: {}, copyOnWrite: {maxSize: 64Mi}}'
kubectl patch mountpolicy red-tools --type merge -p '{"spec": {"limits": {"stored": "256Mi"}}}'
kubectl patch mountpolicy researchers --type merge -p '{"spec": {"limits": {"nodeDisk": "32Gi"}}}'
own() {
  kubectl create role $1-more -n $2 --verb get,create --resource pods/exec --resource-name $3
  kubectl create rolebinding $1-more -n $2 --role $1-more --user $1
}
own ada red "$PODS"
own cy blue cy-warm
kubectl create secret docker-registry pull -n blue --docker-server $PRIVATE --docker-username $LOGIN --docker-password $PASSWORD
`

func newTeamsWorld(t *testing.T) *teamsWorld {
	w := &teamsWorld{pods: map[string]*corev1.Pod{}, holderWorld: &holderWorld{cowWorld: newBareCowWorld(t, func(o *node.Options) {
		o.DiskSize, o.KubeletFlags = 64<<30, []string{"--max-pods=30"}
	})}}
	w.stalling = gitserver.NewRepository(t, w.repo.Root, "stalls.git")
	w.server.BeforeUploadPack = func(r *http.Request) {
		if strings.Contains(r.URL.Path, w.stalling.Name) {
			w.stalled.Add(1)
			defer w.stalled.Add(-1)
			<-r.Context().Done()
		}
	}
	port := ports.Reserve(t)
	w.s3 = s3test.Start(t, []string{"--listen", net.JoinHostPort(w.Address(), port)}, bucketName)
	w.s3.Put(bucketName, "data", []byte("data\n"))
	startRegistries(t)
	w.install(t, append(w.gitValues(), "profile=", "controller.replicas=1", "credentials=true", "supervisor.shutdownDelaySeconds=1",
		"kinds.git.enabled=true", "kinds.image.enabled=true", "kinds.secret.enabled=true", "kinds.bridge.enabled=true", "relay.host=relay.example.org",
		"kinds.bucket.enabled=true", "kinds.bucket.endpointURL="+w.s3.Endpoint, "kinds.bucket.region="+w.s3.Region, "kinds.bucket.ports={"+port+"}",
		"kinds.git.checkoutSize=1Mi", "kinds.bucket.cacheSize=64Mi", "kinds.bucket.memory=128Mi")...)
	tag(t, w.Node, agentImage, releasedImage)
	tag(t, w.Node, sandboxImage, "docker.io/library/busybox:1.37")

	more := []string{"ada-buckets", "ada-code", "ada-copies", "ada-held", "ada-homes"}
	admin := reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig(), env: []string{
		"GIT=" + w.server.URL(""), "PUBLIC=" + publicRegistryHost, "PRIVATE=" + registryHost, "LOGIN=" + registryUser, "PASSWORD=" + registryPassword,
		"BUCKET=" + bucketName, "PODS=" + strings.Join(more, " --resource-name "),
	}}
	for _, section := range []string{"1. Serve the teams' namespaces", "2. Write the policies", "3. Say who may use them", "4. Give each user a Pod"} {
		admin.follow(t, "docs/operations/several-teams.md", section)
	}
	admin.do(t, teamsSetup)
	w.ada, w.cy = newTeamUser(t, admin.dir, "ada", "red"), newTeamUser(t, admin.dir, "cy", "blue")
	for _, team := range []string{"red", "blue"} {
		for name, data := range map[string]map[string][]byte{"session": w.s3.Key().Data(), "large": {"key": make([]byte, 1<<20)}} {
			_, err := w.api.CoreV1().Secrets(team).Create(t.Context(), &corev1.Secret{
				ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{v1alpha1.MountableLabel: "true"}}, Data: data,
			}, metav1.CreateOptions{})
			must(t, err)
		}
	}
	pods := []*corev1.Pod{
		{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "ada"}},
		{ObjectMeta: metav1.ObjectMeta{Namespace: "blue", Name: "cy"}},
		w.create(t, teamPod(t, "blue", "cy-warm", func(r *client.Runtime) { withWait(r); withPullSecret(r); r.Reserve = "256Mi" })),
	}
	for _, name := range more {
		pods = append(pods, w.create(t, teamPod(t, "red", name, nil)))
	}
	for _, p := range pods {
		w.pods[p.Name] = w.waitReady(t, p)
	}
	w.supervisorPod(within(t, 2*time.Minute), t)
	return w
}

func teamPod(t *testing.T, team, name string, change func(*client.Runtime)) *corev1.Pod {
	p := pooled(t, name, change)
	p.Namespace, p.Spec.ServiceAccountName = team, ""
	return p
}

func newTeamUser(t *testing.T, dir, name, team string) *teamUser {
	kubeconfig := filepath.Join(dir, name+".kubeconfig")
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	must(t, err)
	config.QPS = -1
	api, err := kubernetes.NewForConfig(config)
	must(t, err)
	return &teamUser{
		reader: reader{kubeconfig: kubeconfig}, api: api,
		bindings: client.NewMountBindings(api.CoreV1().RESTClient()), snapshots: client.NewSnapshots(api.CoreV1().RESTClient()),
		access: v1alpha1.Access{Policy: "researchers", Author: &v1alpha1.Author{Name: name, Groups: []string{team}}},
	}
}

// under returns the same user with another policy.
func (u teamUser) under(policy string) *teamUser {
	u.access.Policy = policy
	return &u
}

func (u *teamUser) binding(p *corev1.Pod, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	return client.NewBinding(client.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}, u.access, mounts...)
}

func (u *teamUser) apply(t *testing.T, o *v1alpha1.MountBinding) *v1alpha1.MountBinding {
	t.Helper()
	o, err := u.bindings.Apply(within(t, time.Minute), o)
	must(t, err)
	return o
}

// request creates a binding, and does not wait.
func (u *teamUser) request(t *testing.T, p *corev1.Pod, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	t.Helper()
	return u.apply(t, u.binding(p, mounts...))
}

// mount creates a binding, and fails at its first failure.
func (u *teamUser) mount(t *testing.T, p *corev1.Pod, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	t.Helper()
	o, err := u.bindings.Wait(within(t, 2*time.Minute), u.request(t, p, mounts...))
	must(t, err)
	return o
}

// await waits until a binding's status passes check. Unlike MountBindings.Wait, it outlasts failures.
func (u *teamUser) await(t *testing.T, o *v1alpha1.MountBinding, what string, check func(*v1alpha1.MountBinding) bool) (now *v1alpha1.MountBinding) {
	t.Helper()
	must(t, node.Until(within(t, 90*time.Second), what, func(ctx context.Context) (err error) {
		now, err = u.bindings.Get(ctx, o.Namespace, o.Name)
		if err == nil && (now.ReadyCondition().Reason == v1alpha1.ReasonWaitingForController || !check(now)) {
			err = fmt.Errorf("%s: %s", now.ReadyCondition().Reason, now.ReadyCondition().Message)
		}
		return err
	}))
	return now
}

// sees waits until the binding or one of its mounts has a reason, and a message that contains text.
func (u *teamUser) sees(t *testing.T, o *v1alpha1.MountBinding, reason, text string) *v1alpha1.MountBinding {
	t.Helper()
	return u.await(t, o, reason+": "+text, func(now *v1alpha1.MountBinding) bool {
		ready := now.ReadyCondition()
		all := append(slices.Clone(now.Status.Mounts), v1alpha1.MountStatus{Reason: ready.Reason, Message: ready.Message})
		i := slices.IndexFunc(all, func(m v1alpha1.MountStatus) bool { return m.Reason == reason && strings.Contains(m.Message, text) })
		if i >= 0 {
			t.Logf("%s: %.300s", reason, all[i].Message)
		}
		return i >= 0
	})
}

func countReason(o *v1alpha1.MountBinding, reason string) int {
	return len(slices.DeleteFunc(slices.Clone(o.Status.Mounts), func(m v1alpha1.MountStatus) bool { return m.Reason != reason }))
}

func (u *teamUser) unmount(t *testing.T, o *v1alpha1.MountBinding) {
	t.Helper()
	must(t, u.bindings.Unmount(within(t, 2*time.Minute), o))
}

// discard deletes the copies that are in the status of a binding.
func (u *teamUser) discard(t *testing.T, o *v1alpha1.MountBinding) {
	t.Helper()
	var ids []string
	for _, m := range o.Status.Mounts {
		if m.CopyID != "" {
			ids = append(ids, m.CopyID)
		}
	}
	must(t, u.bindings.Discard(within(t, 2*time.Minute), o, ids...))
}

func (u *teamUser) save(ctx context.Context, namespace, workspace string) (client.Checkpoint, error) {
	return client.NewWorkspaces(u.api.CoreV1().RESTClient()).Save(ctx, namespace, workspace, "", u.access.Author)
}

// takeSnapshot waits until a new snapshot of a checkpoint is stored or refused.
func (u *teamUser) takeSnapshot(t *testing.T, of client.Checkpoint) error {
	t.Helper()
	ctx := within(t, 2*time.Minute)
	s, err := u.snapshots.Create(ctx, metav1.ObjectMeta{Namespace: of.Namespace, GenerateName: of.Workspace + "-"},
		v1alpha1.MountSnapshotSpec{Access: u.access, Workspace: &v1alpha1.WorkspaceRef{Name: of.Workspace, Checkpoint: of.Number}})
	must(t, err)
	_, err = u.snapshots.Wait(ctx, s, nil)
	return err
}

// holdAndRevoke has Ada keep each mount of a binding open, and revoke them all.
func (w *teamsWorld) holdAndRevoke(t *testing.T, o *v1alpha1.MountBinding) {
	t.Helper()
	argv := []string{"sh", "-ec", `for target; do exec 3<` + inPod + `/$target; sleep 86400 >/dev/null 2>&1 & done`, "sh"}
	for _, m := range o.Spec.Mounts {
		argv = append(argv, m.Target)
	}
	w.in(t, w.pods[o.Spec.Pods.Name], argv...)
	_, err := w.ada.bindings.Clear(within(t, time.Minute), o)
	must(t, err)
	w.ada.await(t, o, "held mounts", func(now *v1alpha1.MountBinding) bool {
		return countReason(now, v1alpha1.ReasonHeld) == len(o.Spec.Mounts)
	})
	must(t, w.ada.bindings.Delete(within(t, time.Minute), o))
}

// several returns count mounts, with the targets PREFIX0, PREFIX1 and so on.
func several(prefix string, count int, mount func(target string) v1alpha1.Mount) (mounts []v1alpha1.Mount) {
	for i := range count {
		mounts = append(mounts, mount(fmt.Sprint(prefix, i)))
	}
	return mounts
}

func teamFolder(target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Home: &v1alpha1.HomeSource{Path: "teams/$(namespace)/" + target}}
}

func sizeOf(mebibytes int64) *resource.Quantity {
	return resource.NewQuantity(mebibytes<<20, resource.BinarySI)
}

// workspaceAt returns the mount of a workspace whose target is its name.
func workspaceAt(name string, template v1alpha1.WorkspaceTemplate) v1alpha1.Mount {
	return v1alpha1.Mount{Target: name, Workspace: &v1alpha1.WorkspaceSource{Name: name, Template: &template}}
}

func emptyCopy(mebibytes int64) func(string) v1alpha1.Mount {
	return func(target string) v1alpha1.Mount {
		return v1alpha1.Mount{Target: target, Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWrite{Size: sizeOf(mebibytes)}}
	}
}

func teamBucket(target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Bucket: &v1alpha1.BucketSource{Name: bucketName, SecretName: "session"}, ReadOnly: new(false)}
}

func largeSecret(target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Secret: &v1alpha1.SecretSource{Name: "large"}}
}

func imageAt(target, reference string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Image: &v1alpha1.ImageSource{Reference: reference}}
}

// newImage pushes an image whose file VERSION has its name, and returns its repository at the public registry.
func newImage(t *testing.T, name string) (repository, digest string) {
	t.Helper()
	return publicRegistryHost + "/teams/" + name, pushTools(t, "teams/"+name, name).digest
}

// blueWorks has Cy mount each kind, save, take a snapshot, and revoke. Nothing is cached: she needs a fetch, a holder, a
// daemon, a loop device and disk space.
func (w *teamsWorld) blueWorks(t *testing.T, pod string) {
	t.Helper()
	start, p := time.Now(), w.pods[pod]
	w.rounds++
	name := fmt.Sprint("blue", w.rounds)
	image, digest := newImage(t, name)
	base := &v1alpha1.GitSource{URL: w.server.URL(w.repo.Name), Commit: w.repo.CommitFiles(name, map[string]string{"name": name + "\n"})}
	code := workspaceAt(name, v1alpha1.WorkspaceTemplate{Git: base, Size: sizeOf(64), Temporary: true})
	code.Target = "code"
	o := w.cy.mount(t, p, v1alpha1.Mount{Target: "home", Home: &v1alpha1.HomeSource{Path: "home/users/$(user)"}},
		code, teamBucket("bucket"), largeSecret("keys"), imageAt("tools", image+"@"+digest))
	w.wantOutput(t, p, "cd "+inPod+"; echo work | tee home/file code/file >bucket/"+name+"; cat code/name tools/VERSION bucket/data; wc -c <keys/key",
		name+"\n"+name+"\ndata\n1048576\n")
	saved, err := w.cy.save(within(t, 2*time.Minute), p.Namespace, name)
	must(t, err)
	must(t, w.cy.takeSnapshot(t, saved))
	w.cy.unmount(t, o)
	w.insideOnce(t, p)
	t.Logf("blue's grant, save, snapshot and revocation took %s", time.Since(start).Round(time.Millisecond))
}

// components returns the ID of each container of the release. A restart or an eviction changes it.
func (w *teamsWorld) components(t *testing.T) []string {
	t.Helper()
	pods, err := w.api.CoreV1().Pods(system).List(within(t, time.Minute), metav1.ListOptions{})
	must(t, err)
	found := map[string]bool{}
	for _, p := range pods.Items {
		for _, c := range p.Status.ContainerStatuses {
			if p.DeletionTimestamp == nil {
				found[fmt.Sprintf("%s/%s %s running=%t restarts=%d", p.Name, c.Name, c.ContainerID, c.State.Running != nil, c.RestartCount)] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}
