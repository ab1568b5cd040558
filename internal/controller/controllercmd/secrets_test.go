package controllercmd

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/test/await"
)

func newSecret(name, value string) *corev1.Secret {
	return &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Data: map[string][]byte{"key": []byte(canary + value)}}
}

func (c cluster) mountable(name, value string) *corev1.Secret {
	c.Helper()
	s := newSecret(name, value)
	s.Labels = map[string]string{v1alpha1.MountableLabel: "true", userLabel: "ada"}
	c.must(c.Create(c.Context(), s))
	return s
}

func hasValue(value string) func(*corev1.Secret) error {
	return func(s *corev1.Secret) error {
		if string(s.Data["key"]) != canary+value {
			return errors.New("the Secret does not have the value " + value)
		}
		return nil
	}
}

// waitForWarning waits until a Pod has a Warning Event with a text.
func (c cluster) waitForWarning(p *corev1.Pod, text string) {
	c.Helper()
	c.eventually("the Events of "+p.Name, func() error {
		var events corev1.EventList
		c.must(c.List(c.Context(), &events, client.MatchingFields{"involvedObject.uid": string(p.UID), "type": corev1.EventTypeWarning}))
		if strings.Contains(fmt.Sprint(events.Items), canary) {
			c.Errorf("an Event has a Secret's value: %v", events.Items)
		}
		if !slices.ContainsFunc(events.Items, func(e corev1.Event) bool { return strings.Contains(e.Message, text) }) {
			return fmt.Errorf("they are %v", events.Items)
		}
		return nil
	})
}

func copyFollowsOriginal(c issuing) {
	c.run("--labels=" + userLabel)
	const name = "keys-$(metadata.labels['" + userLabel + "'])"
	original, p := c.mountable("keys-ada", "one"), c.pod("with-keys", map[string]string{userLabel: "ada"})
	o := c.mounts(p.Name, v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "keys", Secret: &v1alpha1.SecretSource{Name: name}},
		v1alpha1.Mount{Target: "photos", Bucket: &v1alpha1.BucketSource{Name: "photos", SecretName: name}, Owner: "2000:2000"})
	s := c.session(p, "keys", hasValue("one"))
	if len(s.Labels) > 0 || len(s.OwnerReferences) != 1 || s.OwnerReferences[0].UID != p.UID || c.session(p, "photos", isThere).UID != s.UID {
		c.Errorf("the copy is %+v, or the bucket has another", s.ObjectMeta)
	}
	c.waitForGrants(p, map[string]string{"keys": "keys-ada", "photos": "photos"})
	c.waitForCondition(o, "Mounted", "")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	before := p.Annotations[names.Mounts]
	firstVersion := `"secret_version":"` + original.ResourceVersion + `"`
	if !strings.Contains(before, `"owner":"2000:2000"`) {
		c.Errorf("the grant has no owner: %s", before)
	}

	c.patch(original, `{"stringData": {"key": %q}}`, canary+"two")
	c.session(p, "keys", hasValue("two"))

	c.patch(original, `{"metadata": {"labels": {%q: null}}}`, v1alpha1.MountableLabel)
	c.waitForDeletion(s)
	c.waitForCondition(o, "SecretRefused", "keys: the Secret keys-ada is not labelled as mountable: run `kubectl label")
	c.waitForWarning(p, "photos: the Secret keys-ada is not labelled as mountable")
	c.patch(original, `{"metadata": {"labels": {%q: "true"}}}`, v1alpha1.MountableLabel)
	c.session(p, "keys", hasValue("two"))

	c.must(c.Delete(c.Context(), original))
	c.waitForDeletion(s)
	c.waitForWarning(p, "keys: the Secret keys-ada does not exist")
	recreated := c.mountable("keys-ada", "three")
	c.session(p, "keys", hasValue("three"))
	c.waitForCondition(o, "Mounted", "")
	want := strings.Replace(before, firstVersion, `"secret_version":"`+recreated.ResourceVersion+`"`, 1)
	await.Within(time.Minute).NoError(c, "a grant in which only the version has changed", func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		if got := p.Annotations[names.Mounts]; got != want {
			return fmt.Errorf("it is %s, want %s", got, want)
		}
		return nil
	})

	c.must(c.Delete(c.Context(), o))
	c.waitForDeletion(s)

	anonymous := c.pod("without-user", nil)
	c.mounts(anonymous.Name, v1alpha1.PodSelector{Name: anonymous.Name}, v1alpha1.Mount{Target: "photos", Bucket: &v1alpha1.BucketSource{Name: "photos", SecretName: name}})
	c.waitForWarning(anonymous, "photos: the Pod has no label "+userLabel)
}

func tenantCreatesTheCopy(c issuing) {
	c.run()
	original, thief := c.mountable("contested", "real"), c.pod("thief", nil)
	prepare := func(name string, change func(*corev1.Secret)) (*corev1.Pod, *v1alpha1.MountBinding) {
		p := c.pod(name, nil)
		s := newSecret(secret.CopyName(string(p.UID), original.Name), "forged")
		s.Labels, s.Finalizers = map[string]string{v1alpha1.MountableLabel: "true"}, []string{"example.org/never"}
		for _, owner := range []*corev1.Pod{p, thief} {
			s.OwnerReferences = append(s.OwnerReferences, metav1.OwnerReference{APIVersion: "v1", Kind: "Pod", Name: owner.Name, UID: owner.UID})
		}
		change(s)
		c.must(c.Create(c.Context(), s))
		return p, c.mounts(name, v1alpha1.PodSelector{Name: name}, v1alpha1.Mount{Target: "keys", Secret: &v1alpha1.SecretSource{Name: original.Name}})
	}

	p, o := prepare("immutable-copy", func(s *corev1.Secret) { s.Immutable = new(true) })
	c.waitForCondition(o, "SecretRefused", "delete the Secret copy-"+string(p.UID)+"-contested")
	c.waitForGrants(p, map[string]string{})

	p, _ = prepare("shared-copy", func(*corev1.Secret) {})
	s := c.session(p, "keys", isThere)
	if hasValue("real")(s) != nil || len(s.OwnerReferences) != 1 || s.OwnerReferences[0].UID != p.UID || len(s.Labels)+len(s.Finalizers) > 0 {
		c.Errorf("the copy was not replaced before it was granted: %+v", s.ObjectMeta)
	}

	// A copy that cannot be deleted is unmounted instead.
	c.patch(s, `{"metadata": {"finalizers": ["example.org/never"]}}`)
	c.must(c.Delete(c.Context(), original))
	c.waitForGrants(p, map[string]string{})
}

func secretRequestsHang(c cluster) {
	api := c.handler()
	c.mountable("slow", "one")
	p := c.pod("slow-secrets", nil)
	o := c.mounts(p.Name, v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "keys", Secret: &v1alpha1.SecretSource{Name: "slow"}})
	var hang atomic.Bool
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if query := r.URL.Query(); r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "/secrets") {
			selector := query.Get("labelSelector")
			if !strings.Contains(r.Header.Get("Accept"), "as=PartialObjectMetadata") || query.Has("watch") && selector != v1alpha1.MountableLabel+"=true" && selector != v1alpha1.BridgeLabel {
				c.Errorf("the controller requests %s as %s", r.URL, r.Header.Get("Accept"))
			}
		}
		if hang.Load() && r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/secrets") {
			<-r.Context().Done()
			return
		}
		api.ServeHTTP(w, r)
	})
	kill := c.runBehind(handler)
	defer func() { kill() }()
	c.waitForCondition(o, "Mounted", "")
	kill()
	hang.Store(true)
	kill = c.runBehind(handler)
	c.mounts("beside-slow", v1alpha1.PodSelector{Name: p.Name}, home("home"))
	c.waitForGrants(p, map[string]string{"keys": "slow", "home": "home"})
	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{"home": "home"})
}
