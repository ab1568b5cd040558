package e2e_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/soak"
)

// pendingRewind is a rewind that runs in the background.
type pendingRewind struct {
	session
	target turn
	// present is the tree before the rewind.
	present string
	request int64
	ended   chan error
	result  client.Rewound // valid once ended has yielded
}

// prepareRewind saves a turn, and then makes changes that are not saved. Each has a new file, so that the save writes a
// pack and the restore reads one.
func (s session) prepareRewind(t *testing.T, random *rand.Rand) *pendingRewind {
	t.Helper()
	edit := func() string {
		return s.edit(t, fmt.Sprintf("tenant mutate -seed=%d -count=20 %s %s; rm -rf %[2]s/large %[3]s/large; head -c 200000 /dev/urandom | tee %[2]s/large %[3]s/large",
			random.Uint64(), workDir, workShadow))
	}
	r := &pendingRewind{session: s, ended: make(chan error, 1)}
	r.target.tree = edit()
	r.target.Checkpoint = s.save(t, "target")
	r.present = edit()
	return r
}

func (r *pendingRewind) start(t *testing.T) {
	r.request = r.first.awaitWorkspace(t, r.pod.Name, (*v1alpha1.Workspace).Prepared).Status.Rewind.Request + 1
	ctx := within(t, 6*time.Minute)
	go func() {
		var err error
		r.result, err = r.first.workspaces().Rewind(ctx, r.target.Checkpoint, nil)
		r.ended <- err
	}()
}

// wantBothStates waits for the rewind, which may fail. The Pod must have the state that its result says, and the other
// one must be a rewind away. mount brings the workspace back, if it is not mounted. In the end the workspace has the
// present state again, like its shadow.
func (r *pendingRewind) wantBothStates(t *testing.T, mount func(session)) {
	t.Helper()
	err := <-r.ended
	t.Logf("the rewind in %s: %v", r.pod.Name, err)
	ended := r.first.awaitWorkspace(t, r.pod.Name, (*v1alpha1.Workspace).Prepared).Status.Rewind
	// On a busy machine, the next agent starts so late that the controller cancels the request.
	agentWasLate := strings.Contains(ended.Message, "has not carried out the request: ")
	wasWithdrawn := ended.Reason == v1alpha1.ReasonRequestCanceled && !agentWasLate
	if ended.Request != r.request || wasWithdrawn {
		t.Fatalf("the request %d has not ended by itself: %+v", r.request, ended)
	}
	mount(r.session)
	if err != nil {
		r.second.wantTree(t, r.pod, "work", r.present)
		r.result = r.rewind(t, r.target.Checkpoint)
	}
	r.second.wantTree(t, r.pod, "work", r.target.tree)
	r.rewind(t, r.result.Previous)
	r.second.wantTree(t, r.pod, "work", r.present)
}

// killAndReplace kills our components, and deletes their Pods, so that kubelet's backoff does not grow with each round.
func (c twoNodes) killAndReplace(t *testing.T, on *cowWorld) {
	t.Helper()
	agent := on.agentPod(within(t, time.Minute), t)
	c.killComponents(t, on)
	admin := reader{kubeconfig: c.first.Kubeconfig()}
	admin.do(t, "kubectl delete pod -n "+system+" --wait=false "+agent.Name+"; kubectl delete pods -n "+system+" -l 'app.kubernetes.io/component in (controller, workspaces)'")
	c.expireOrphanedLeases(t)
	must(t, c.second.WaitDeleted(within(t, 2*time.Minute), system, agent.Name))
}

// expireOrphanedLeases saves the next leaders the wait for a Lease whose Pod is gone.
func (c twoNodes) expireOrphanedLeases(t *testing.T) {
	t.Helper()
	api, ctx := c.first.api.CoordinationV1().Leases(system), within(t, time.Minute)
	leases, err := api.List(ctx, metav1.ListOptions{})
	must(t, err)
	for _, lease := range leases.Items {
		holder := ptr.Deref(lease.Spec.HolderIdentity, "")
		if holder == "" || len(c.first.pods(t, system, "", "metadata.name="+holder)) > 0 {
			continue
		}
		lease.Spec.HolderIdentity = nil
		if _, err := api.Update(ctx, &lease, metav1.UpdateOptions{}); !apierrors.IsConflict(err) {
			must(t, err)
		}
	}
}

// killedDuringRewind kills the node's agent and all controllers at once.
func killedDuringRewind(t *testing.T, c twoNodes) {
	sessions, random := c.startSessions(t, "killed"), soak.Rand(t)
	awaitMount := func(s session) {
		c.second.agentPod(within(t, 2*time.Minute), t)
		c.second.awaitReady(t, s.pod)
	}
	prepare := func() (rewinds []*pendingRewind) {
		for _, s := range sessions {
			rewinds = append(rewinds, s.prepareRewind(t, random))
		}
		return rewinds
	}
	// killWhileBlocked stops each rewind where it first opens a pack, or with allowsReads where it first creates one.
	killWhileBlocked := func(rewinds []*pendingRewind, mount func(session)) {
		var hangs []*hang
		for _, r := range rewinds {
			h := r.hangStore(t)
			r.start(t)
			h.await(t, 1)
			hangs = append(hangs, h)
		}
		c.killAndReplace(t, c.second)
		for _, h := range hangs {
			h.end()
		}
		for _, r := range rewinds {
			r.wantBothStates(t, mount)
		}
	}

	t.Log("while the present state is saved")
	rewinds := prepare()
	for _, r := range rewinds {
		r.allowsReads = true
	}
	killWhileBlocked(rewinds, awaitMount)

	t.Log("while the target is read")
	rewinds = prepare()
	for _, r := range rewinds {
		r.save(t, "present")
	}
	killWhileBlocked(rewinds, awaitMount)

	t.Log("while the controller rewinds an unmounted workspace")
	rewinds = prepare()
	for _, r := range rewinds {
		r.cli(t, 0, "revoke", r.pod.Name, "work", "--wait")
	}
	killWhileBlocked(rewinds, func(s session) {
		s.cli(t, 0, "grant", s.pod.Name, "--workspace", s.pod.Name, "--target=work", "--wait")
	})

	for range soak.Size(0, 5) {
		t.Log("as soon as the requests are written")
		rewinds = prepare()
		for _, r := range rewinds {
			r.start(t)
		}
		c.first.awaitWorkspace(t, rewinds[0].pod.Name, func(w *v1alpha1.Workspace) bool { return w.Spec.Rewind.Request == rewinds[0].request })
		c.killAndReplace(t, c.second)
		for _, r := range rewinds {
			r.wantBothStates(t, awaitMount)
		}
	}
}
