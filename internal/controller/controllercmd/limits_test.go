package controllercmd

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// limited returns the access of a user under a new policy that allows scratch space and images up to limits.
func (c cluster) limited(name string, limits v1alpha1.Totals) v1alpha1.Access {
	p := c.policy(name, v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}}, v1alpha1.Rule{Image: &v1alpha1.ImageRule{Reference: "example.org/*"}})
	c.edit(p, func() { p.Spec.Limits = &limits })
	return v1alpha1.Access{Policy: name, User: name}
}

func podsShareNodeDisk(c cluster) {
	user, labels := c.limited("disk", v1alpha1.Totals{NodeDisk: new(resource.MustParse("6Gi"))}), map[string]string{"shares": "disk"}
	for i := range 10 {
		c.pod(fmt.Sprint("disk-", i), labels)
	}
	scratch := v1alpha1.Mount{Target: "work", Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWrite{Size: new(resource.MustParse("1Gi"))}}
	o := c.mountsWith(user, "disk", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(labels)}, scratch)
	for _, summary := range []string{"3/10", "3/9"} {
		c.eventually("the status", func() error {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
			if o.Status.Summary != summary || !strings.Contains(o.ReadyCondition().Message, "disk uses 6Gi of the 6Gi that limits.nodeDisk") {
				return fmt.Errorf("it is %s: %+v", o.Status.Summary, o.ReadyCondition())
			}
			return nil
		})
		c.must(c.Delete(c.Context(), newPod(o.Status.Pods[len(o.Status.Pods)-1].Name, nil), client.GracePeriodSeconds(0)))
	}
}

//soak:only mounts
func TestANewCopyReconcilesOnlyThePodsThatWantMoreDisk(t *testing.T) {
	t.Parallel()
	const pods = 32
	s, c := startAPI(t)
	user := c.limited("ada", v1alpha1.Totals{NodeDisk: new(resource.MustParse("6Gi"))})
	podWithCopy := func(name, size string) *v1alpha1.MountBinding {
		scratch := v1alpha1.Mount{Target: "work", Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWrite{Size: new(resource.MustParse(size))}}
		return c.mountsWith(user, name, v1alpha1.PodSelector{Name: c.pod(name, nil).Name}, scratch)
	}
	for i := range pods {
		podWithCopy(fmt.Sprint("granted-", i), "16Mi")
	}
	refused := podWithCopy("refused", "4Gi")
	process := startController(t, s, rights...)
	settleAt := func(used string) {
		c.eventually("the status of the refused copy", func() error {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(refused), refused))
			if ready := refused.ReadyCondition(); !strings.Contains(ready.Message, "ada uses "+used) {
				return fmt.Errorf("it is %+v", ready)
			}
			return nil
		})
		process.waitUntilIdle(c)
	}
	settleAt("1Gi") // each copy counts twice

	before := process.reconciles()
	podWithCopy("new", "1Gi")
	settleAt("3Gi")
	if reconciles := process.reconciles() - before; reconciles >= pods {
		t.Errorf("one new copy beside %d others costs %d reconciles", pods, reconciles)
	}
}

func imageSpellings(h holding) {
	digest := "@sha256:" + strings.Repeat("0", 64)
	h.tenant("tenant", "a", "image/app:1"+digest, "image/library/app:2"+digest, "image/Docker.IO/app"+digest, "image/index.docker.io/library/app"+digest,
		"image/example.org/app", "image/EXAMPLE.org:443/app:latest", "image/example.org/last")
	h.waitForHolders("image/example.org/last", 1)
	h.waitForHolders("image/example.org/app", 1)
	h.waitForHolders("image/docker.io/library/app"+digest, 1)
	h.expectHolderCount(3)
}

func (h holding) expectHolderCount(n int) {
	h.Helper()
	var list corev1.PodList
	h.eventually("enough holders", func() error { // another one's refusal can precede a holder's creation
		h.must(h.List(h.Context(), &list, client.InNamespace(h.ns), client.HasLabels{"mounts.datalayer.io/holder"}))
		if len(list.Items) < n {
			return fmt.Errorf("there are %d of %d", len(list.Items), n)
		}
		return nil
	})
	if len(list.Items) != n {
		h.Fatalf("there are %d holders, want %d", len(list.Items), n)
	}
}

// bindImages creates or replaces a binding of images of example.org.
func (h holding) bindImages(user v1alpha1.Access, pod *corev1.Pod, images ...string) {
	h.Helper()
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, Name: pod.Name}}
	spec := v1alpha1.MountBindingSpec{Access: user, Pods: v1alpha1.PodSelector{Name: pod.Name}}
	for _, name := range images {
		spec.Mounts = append(spec.Mounts, v1alpha1.Mount{Target: name, Image: &v1alpha1.ImageSource{Reference: "example.org/" + name}})
	}
	if h.Get(h.Context(), client.ObjectKeyFromObject(o), o) == nil {
		h.edit(o, func() { o.Spec = spec })
		return
	}
	o.Spec = spec
	h.must(h.Create(h.Context(), o))
}

func holdersOfAUser(h holding) {
	ada := h.limited("holders", v1alpha1.Totals{Holders: new(int32(2))})
	bob := v1alpha1.Access{Policy: ada.Policy, User: "bob"}
	adas, bobs := h.tenant("ada", "a"), h.tenant("bob", "a")
	h.bindImages(ada, adas, "idle", "shared")
	idle := h.run(h.waitForHolders("image/example.org/idle", 1)[0], h.waitForHolders("image/example.org/shared", 1)[0])[0]
	h.bindImages(bob, bobs, "shared")
	h.waitForGrants(bobs, map[string]string{"shared": "example.org/shared"})

	// The idle holder yields, but a mount pins it.
	h.bindImages(ada, adas, "shared", "new")
	h.waitForHolders("image/example.org/idle", 0)
	h.waitForProblem(adas, "image/example.org/new", grant.CodeLimitExceeded, "holders uses 2 of the 2 that limits.holders")
	h.must(h.Delete(h.Context(), idle, client.GracePeriodSeconds(0)))
	h.waitForHolders("image/example.org/new", 1)

	// A holder that only others use is not hers. She gets one more, however many she asks for at once.
	more := []string{"a", "b", "c", "d", "e", "f"}
	h.bindImages(ada, adas, append(more, "new")...)
	h.eventually("the refusals", func() error {
		h.must(h.Get(h.Context(), client.ObjectKeyFromObject(adas), adas))
		if problems := adas.Annotations[names.HolderProblems]; strings.Count(problems, "limits.holders") != len(more)-1 {
			return fmt.Errorf("they are %s", problems)
		}
		return nil
	})
	h.expectHolderCount(3)
}

func holdersOfAPod(h holding) {
	var sources []string
	for i := range 20 { // --max-mounts-per-pod
		sources = append(sources, fmt.Sprint("image/example.org/", i))
	}
	tenant := h.tenant("tenant", "a", sources...)
	h.run(h.waitForHolders(sources[0], 1)...)
	for _, source := range sources {
		h.waitForHolders(source, 1)
	}
	h.grant(tenant, append(slices.Clone(sources[1:]), "image/example.org/more")...)
	h.waitForProblem(tenant, "image/example.org/more", grant.CodeLimitExceeded, "the Pod has 20 holders")
}

// The objects are as large as admission lets an author's be, and were created while no controller ran.
//
//soak:only mounts
func TestManyPodsAreServedDuringAFloodOfObjects(t *testing.T) {
	objects := soak.Size[int64](500, 3000)
	s, c := startAPI(t)
	eve, _ := c.author("eve")
	ada, role := c.author("ada")
	eve.Author.Name = "eve"
	c.policy(eve.Policy, folders("**"))
	c.policy(ada.Policy, folders("**"))
	eves, adas := c.pod("eve", nil), c.pod("ada", nil)
	var creating errgroup.Group
	creating.SetLimit(4)
	s.Admin.QPS = -1
	api, err := client.New(s.Admin, client.Options{Scheme: c.Scheme()})
	c.must(err)
	for i := range objects {
		o := &v1alpha1.MountBinding{
			ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: fmt.Sprint("eve-", i), Annotations: map[string]string{"a": strings.Repeat("x", 26_000)}},
			Spec:       v1alpha1.MountBindingSpec{Access: eve, Pods: v1alpha1.PodSelector{Name: eves.Name, UID: eves.UID}},
		}
		for j := range 32 {
			o.Spec.Mounts = append(o.Spec.Mounts, homeAt(longPath()[:210], fmt.Sprint(i, "-", j)))
		}
		creating.Go(func() error { return api.Create(c.Context(), o) })
	}
	c.must(creating.Wait())
	t.Setenv("GOMEMLIMIT", "192MiB")                  // the chart's value for a limit of 256Mi
	t.Setenv("KUBE_FEATURE_WatchListClient", "false") // as on Kubernetes 1.30
	began, is := time.Now(), startController(t, s, rights...)
	o := c.mountsWith(ada, "ada", v1alpha1.PodSelector{Name: adas.Name, UID: adas.UID}, home("home"))
	await.Within(5*time.Minute).Every(time.Second/10).NoError(c, "the first status", func() error {
		if c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o)); o.Status.TotalPods == 0 {
			return fmt.Errorf("it is %+v", o.Status)
		}
		return nil
	})
	c.waitForGrants(adas, map[string]string{"home": o.Spec.Mounts[0].Home.Path})
	t.Logf("another user is served %s after the start", time.Since(began))
	began = time.Now()
	c.must(c.Delete(c.Context(), role))
	c.edit(o, func() { o.Spec.Mounts[0].AllowExec = new(false) })
	c.waitForCondition(o, v1alpha1.ReasonPolicyDenied, "")
	c.waitForGrants(adas, map[string]string{})
	t.Logf("her rights are checked and her mount is revoked within %s", time.Since(began))
	t.Logf("%d MB of memory so far", is.memory())
	c.eventually("the count of the objects", func() error {
		var restriction v1alpha1.MountRestriction
		err := c.Get(c.Context(), client.ObjectKey{Name: namespace}, &restriction)
		countsEve := len(restriction.Users) == 1 && int64(restriction.Users[0].Objects) == objects
		countsAllAuthors := strings.Contains(restriction.AllAuthors, fmt.Sprintf("have %d of", objects+1))
		if err == nil && !countsEve && !countsAllAuthors {
			return fmt.Errorf("the restriction is %+v", restriction)
		}
		return err
	})
	last := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: fmt.Sprint("eve-", objects-1)}}
	await.Within(20*time.Minute).Every(time.Second).NoError(c, "the status of the last object", func() error {
		if c.must(c.Get(c.Context(), client.ObjectKeyFromObject(last), last)); last.ReadyCondition().Reason != v1alpha1.ReasonLimitExceeded {
			return fmt.Errorf("it is %+v", last.ReadyCondition())
		}
		return nil
	})
	if t.Logf("%d MB of memory at most", is.memory()); is.memory() > 200 {
		t.Errorf("it takes %d MB of memory, want 200 at most", is.memory())
	}
}
