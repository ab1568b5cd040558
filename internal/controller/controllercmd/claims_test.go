package controllercmd

import (
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
)

func hasClaim(claim metav1.OwnerReference) map[string]string {
	return map[string]string{"agents.x-k8s.io/claim-uid": string(claim.UID)}
}

// read reads what an owner reference names.
func (c cluster) read(is metav1.OwnerReference) *unstructured.Unstructured {
	c.Helper()
	o := &unstructured.Unstructured{}
	o.SetAPIVersion(is.APIVersion)
	o.SetKind(is.Kind)
	c.must(c.Get(c.Context(), client.ObjectKey{Namespace: namespace, Name: is.Name}, o))
	return o
}

// Another user can take the name of a deleted claim while its Pod still runs.
func claimNameIsReused(c cluster) {
	c.Parallel()
	ada := c.claim("notebook", "adas-last")
	p := c.pod("adas-last", hasClaim(ada), c.sandbox("adas-last", ada))
	adas := c.mounts("adas-last", v1alpha1.PodSelector{SandboxClaim: "notebook"}, homeAt("home/users/ada", "ada"))
	c.waitForGrants(p, map[string]string{"ada": "home/users/ada"})
	c.must(c.Delete(c.Context(), c.read(ada)))

	bob := c.claim("notebook", "bobs-first")
	bobs := c.mounts("bobs-first", v1alpha1.PodSelector{SandboxClaim: "notebook"}, homeAt("home/users/bob", "bob"))
	c.waitForGrants(c.pod("bobs-first", hasClaim(bob), c.sandbox("bobs-first", bob)), map[string]string{"bob": "home/users/bob"})
	c.waitForCondition(bobs, "Mounted", "1 of 1")
	relabelled := p.DeepCopy()
	relabelled.Labels = labels.Merge(p.Labels, hasClaim(bob)) // any user who may label the Pod can do this
	c.must(c.Patch(c.Context(), relabelled, client.MergeFrom(p)))
	c.waitForGrants(p, map[string]string{"ada": "home/users/ada"})
	c.must(c.Delete(c.Context(), adas))
	c.waitForGrants(p, map[string]string{})
	previous := ""
	await.Within(2*time.Minute).Every(time.Second).NoError(c, "the Pod is left alone", func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		if p.ResourceVersion != previous {
			previous = p.ResourceVersion
			return fmt.Errorf("it has changed again: %v", p.Annotations)
		}
		return nil
	})
}

// Without a warm pool, the Pod has the name of its claim. A claim can also be deleted before it gets a Pod.
func nextClaimGetsNothing(c cluster) {
	c.Parallel()
	for name, pods := range map[string]v1alpha1.PodSelector{"by-pod": {Name: "by-pod"}, "by-claim": {SandboxClaim: "by-claim"}} {
		adas := c.mounts(name+"-ada", pods, homeAt("home/users/ada", "ada"))
		ada := c.claim(name, name)
		if pods.Name != "" {
			sandbox := c.sandbox(name, ada)
			p := c.pod(name, hasClaim(ada), sandbox)
			c.waitForGrants(p, map[string]string{"ada": "home/users/ada"})
			c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
			p = c.pod(name, hasClaim(ada), sandbox) // a resume
			c.waitForGrants(p, map[string]string{"ada": "home/users/ada"})
			c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
			c.must(c.Delete(c.Context(), c.read(sandbox)))
		}
		c.waitForCondition(adas, "NoPods", "delete the MountBinding and create it again")
		c.must(c.Delete(c.Context(), c.read(ada)))

		bob := c.claim(name, name)
		p := c.pod(name, hasClaim(bob), c.sandbox(name, bob))
		c.mounts(name+"-bob", pods, homeAt("home/users/bob", "bob"))
		c.waitForGrants(p, map[string]string{"bob": "home/users/bob"})
	}
}

// The claim goes first, then its Pod.
func claimDeletedBeforePod(c cluster) {
	var all []*v1alpha1.MountBinding
	for i := range 4 {
		name := fmt.Sprint("leaving-", i)
		claim := c.claim(name, name)
		p := c.pod(name, hasClaim(claim), c.sandbox(name, claim))
		o := c.mounts(name, v1alpha1.PodSelector{SandboxClaim: name}, homeAt("home", "home"))
		c.waitForCondition(o, "Mounted", "")
		c.must(c.Delete(c.Context(), c.read(claim)))
		c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
		all = append(all, o)
	}
	for _, o := range all {
		c.waitForCondition(o, "NoPods", "")
	}
}

// An object that a claim owns goes with it a little later, and is not for the next claim of that name.
func ownedByClaim(c cluster) {
	ada := c.claim("desk", "adas-desk")
	o := &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "desk", OwnerReferences: []metav1.OwnerReference{ada}},
		Spec:       v1alpha1.MountBindingSpec{Pods: v1alpha1.PodSelector{SandboxClaim: "desk"}, Mounts: []v1alpha1.Mount{homeAt("home/users/ada", "home")}},
	}
	c.must(c.Create(c.Context(), o))
	p := c.pod("adas-desk", hasClaim(ada), c.sandbox("adas-desk", ada))
	c.waitForGrants(p, map[string]string{"home": "home/users/ada"})
	c.must(c.Delete(c.Context(), c.read(ada)))
	c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
	c.waitForCondition(o, "NoPods", "")
	mallory := c.claim("desk", "next-desk")
	p = c.pod("next-desk", hasClaim(mallory), c.sandbox("next-desk", mallory))
	c.mounts("next-desk", v1alpha1.PodSelector{SandboxClaim: "desk"}, homeAt("home/users/mallory", "next-desk"))
	c.waitForGrants(p, map[string]string{"next-desk": "home/users/mallory"})
	c.waitForCondition(o, "NoPods", "")
	relabelled := p.DeepCopy()
	relabelled.Labels = labels.Merge(p.Labels, hasClaim(ada)) // any user who may label the Pod can do this
	c.must(c.Patch(c.Context(), relabelled, client.MergeFrom(p)))
	// The controller looks up a Pod's claim in the background, and nothing shows that it has finished.
	await.Throughout(c, 2*time.Second, "the label grants nothing", func() error {
		return c.checkGrants(p, map[string]string{"next-desk": "home/users/mallory"})
	})

	// Its author applies it again, for the next claim.
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
	o.OwnerReferences = []metav1.OwnerReference{mallory}
	c.must(c.Update(c.Context(), o))
	c.waitForGrants(p, map[string]string{"next-desk": "home/users/mallory", "home": "home/users/ada"})
}
