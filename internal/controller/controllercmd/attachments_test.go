package controllercmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

// docs/reference/mounts.md has the same two objects, and operator the same table.
func launches(c cluster) {
	c.mounts("contents", v1alpha1.PodSelector{Selector: &metav1.LabelSelector{
		MatchLabels:      map[string]string{"environment": "ai"},
		MatchExpressions: []metav1.LabelSelectorRequirement{{Key: "pooled", Operator: metav1.LabelSelectorOpExists}},
	}}, v1alpha1.Mount{Target: "tutorial", SharedFolder: &v1alpha1.SharedFolderSource{Path: "tutorial"}})
	c.mounts("own-home", v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"environment": "ai"}}},
		v1alpha1.Mount{Target: "home", Home: &v1alpha1.HomeSource{Path: "home/users/$(metadata.labels['" + userLabel + "'])", OnlyWithOtherHome: true}})
	asks := func(kind grant.Kind, source, target string) v1alpha1.MountBindingSpec {
		return v1alpha1.MountBindingSpec{Mounts: []v1alpha1.Mount{v1alpha1.MountOf(grant.Mount{Kind: kind, Source: source, Target: target})}}
	}
	attached := func(kind v1alpha1.AttachmentKind, source, target string) v1alpha1.MountBindingSpec {
		return v1alpha1.MountBindingSpec{Attachments: []v1alpha1.Attachment{{UID: "a", Kind: kind, Delivery: "mount", Source: source, Target: target}}}
	}
	launches := []struct {
		what     string
		isPooled bool
		asks     v1alpha1.MountBindingSpec
		want     string
	}{
		{"asks for nothing", true, v1alpha1.MountBindingSpec{}, "tutorial"},
		{"asks for a team's home folder", true, asks("files", "home/teams/physics", "physics"), "home physics tutorial"},
		{"asks for its owner's own", true, asks("files", "home/users/ada", "ada"), "ada tutorial"},
		{"asks for a dataset", true, asks("shared-folder", "data", "data"), "data tutorial"},
		{"has a home folder attached", true, attached("files", "home/teams/physics", "physics"), "home physics tutorial"},
		{"has a database attached", true, attached("datasource", "", ""), "tutorial"},
		{"was made with its contents", false, v1alpha1.MountBindingSpec{}, ""},
		{"was made with its contents, and asks for a team's home folder", false, asks("files", "home/teams/physics", "physics"), "home physics"},
	}
	sources := map[string]string{"tutorial": "tutorial", "home": "home/users/ada", "ada": "home/users/ada", "physics": "home/teams/physics", "data": "data"}
	for i, launch := range launches {
		name := fmt.Sprint("launch-", i)
		if launch.asks.Mounts != nil || launch.asks.Attachments != nil {
			launch.asks.Pods.Name = name
			c.must(c.Create(c.Context(), &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: launch.asks}))
		}
		labels := map[string]string{"environment": "ai", userLabel: "ada"}
		if launch.isPooled {
			labels["pooled"] = "yes"
		}
		want := map[string]string{}
		for _, target := range strings.Fields(launch.want) {
			want[target] = sources[target]
		}
		c.Log("a launch that", launch.what)
		c.waitForGrants(c.pod(name, labels), want)
	}
	granted := newPod("launch-granted", map[string]string{"environment": "ai", userLabel: "ada"}) // its owner's own, by the command
	text, err := grant.Encode([]grant.Mount{{Kind: grant.KindHome, Source: "home/users/ada", Target: "home"}})
	c.must(err)
	granted.Annotations = map[string]string{names.Mounts: text}
	c.must(c.Create(c.Context(), granted))
	c.waitForCondition(&v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "own-home"}}, "Mounted", fmt.Sprintf("%[1]d of %[1]d", len(launches)+1))
}

// waitForAttachments waits until a Pod's annotation lists these attachments, as UID:CODE.
func (c cluster) waitForAttachments(p *corev1.Pod, want string) {
	c.Helper()
	c.eventually("the attachments of "+p.Name, func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		var is []string
		for _, a := range datalayer.PodAttachments(p) {
			is = append(is, a.UID+":"+string(a.Code))
		}
		if strings.Join(is, " ") != want {
			return fmt.Errorf("it is %s", p.Annotations[datalayer.AttachmentsAnnotation])
		}
		return nil
	})
}

func attached(c cluster) {
	c.Parallel()
	p := c.pod("attached", nil)
	c.must(datalayer.SetAttachments(c.Context(), c.api(), nodemounts.PodRef{Namespace: namespace, Name: p.Name, UID: p.UID}, datalayer.Attachment{UID: "theirs"}))
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "attached"}, Spec: v1alpha1.MountBindingSpec{
		Pods: v1alpha1.PodSelector{Name: p.Name}, Attachments: []v1alpha1.Attachment{
			{UID: "home", Kind: "files", Delivery: "mount", Source: "home/users/ada", Target: "ada"},
			{UID: "laptop", Kind: "files", Delivery: "local-bridge", Bridge: "b7", Target: "thesis"},
			{UID: "away", Kind: "files", Delivery: "local-bridge", Target: "photos"},
			{UID: "taxis", Kind: "cloud-storage", Delivery: "mount", Source: "taxis", Target: "taxis", Role: "unknown"},
			{UID: "sales", Kind: "datasource", Delivery: "client", Source: "postgres://" + canary + "@db"},
		},
	}}
	c.must(c.Create(c.Context(), o))
	c.waitForAttachments(p, "theirs: home: laptop:BRIDGE_NOT_PREPARED away:BRIDGE_NOT_PREPARED taxis:"+string(grant.CodeSecretRefused)+" sales:")
	c.waitForGrants(p, map[string]string{"ada": "home/users/ada"})
	c.waitForCondition(o, "BridgeNotPrepared", "attached starts without photos: the attachment has no bridge yet; taxis: the role unknown is not defined in the chart's controller.roles; thesis: there is no Secret bridge-b7")
	if o.Status.Summary != "1/1" {
		c.Errorf("the Pod counts as not ready: %+v", o.Status)
	}

	bridge := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "bridge-b7"}, Data: map[string][]byte{
		"mount-token": []byte(canary + "#key"), "relay-url": []byte("wss://relay.example.org/bridges/b7"), "client-token": []byte("of the computer alone"),
	}}
	c.must(c.Create(c.Context(), bridge))
	c.waitForGrants(p, map[string]string{"ada": "home/users/ada", "thesis": "b7"})
	c.waitForAttachments(p, "theirs: home: laptop: away:BRIDGE_NOT_PREPARED taxis:"+string(grant.CodeSecretRefused)+" sales:")
	var its corev1.Secret
	for _, m := range grant.Decode(p.Annotations[names.Mounts]).Mounts {
		if m.Target == "thesis" {
			c.must(c.Get(c.Context(), types.NamespacedName{Namespace: namespace, Name: m.Secret}, &its))
		}
	}
	if len(its.OwnerReferences) != 1 || its.OwnerReferences[0].UID != p.UID || string(its.Data["mount-token"]) != canary+"#key" || its.Data["client-token"] != nil {
		c.Errorf("the Pod's Secret is of %v, with %d values", its.OwnerReferences, len(its.Data))
	}
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
	o.Spec = v1alpha1.MountBindingSpec{}
	if text, err := json.Marshal([]any{p, o}); err != nil || strings.Contains(string(text), canary) {
		c.Errorf("who may read Pods reads a token or a source: %s", text)
	}

	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{})
	c.waitForAttachments(p, "theirs:")
	await.Within(time.Minute).Every(100*time.Millisecond).NoError(c, "the Pod's Secret goes", func() error {
		if err := c.Get(c.Context(), client.ObjectKeyFromObject(&its), &its); !apierrors.IsNotFound(err) {
			return errors.Join(err, errors.New("it is there"))
		}
		return nil
	})
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(bridge), bridge))
}

// An agent may report a failure of the whole grant, a pending mount, or a previous mount that is still held.
func agentStatuses(c cluster) {
	p := newPod("reported", nil)
	p.Annotations = map[string]string{"away": "yes"}
	c.must(c.Create(c.Context(), p))
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "reported"}, Spec: v1alpha1.MountBindingSpec{
		Pods: v1alpha1.PodSelector{Name: p.Name}, Mounts: []v1alpha1.Mount{homeAt("home", "home")},
		Attachments: []v1alpha1.Attachment{{UID: "a", Kind: "files", Delivery: "mount", Source: "photos", Target: "photos"}},
	}}
	c.must(c.Create(c.Context(), o))
	c.waitForGrants(p, map[string]string{"home": "home", "photos": "photos"})
	for _, is := range []struct {
		mounted      []string
		key          string
		code         grant.Code
		reason, text string
	}{
		{nil, grant.WholeSet, grant.CodePodUnsupported, "PodUnsupported", "reported: home: why; photos: why"},
		{[]string{"home"}, "photos", grant.CodeNotReady, "PodNotReady", "reported: photos: why"},
		{[]string{"home", "photos"}, "home", grant.CodeHeld, "Held", "reported: home: why"},
	} {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		before := p.DeepCopy()
		p.Annotations[names.Ready] = grant.Status{
			Hash: grant.Decode(p.Annotations[names.Mounts]).Hash, State: grant.StateDegraded,
			Mounted: is.mounted, Failed: map[string]grant.Code{is.key: is.code}, Messages: map[string]string{is.key: "why"},
		}.Encode()
		c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
		c.waitForCondition(o, is.reason, is.text)
	}
}

// A bridge that a user shares with one Pod is not for another.
func othersBridges(c cluster) {
	theirs, p := c.pod("theirs", nil), c.pod("mallorys", nil)
	c.must(nodemounts.EnsureSecret(c.Context(), c.api(), nodemounts.PodRef{Namespace: namespace, Name: theirs.Name, UID: theirs.UID}, "bridge-b8",
		map[string][]byte{"mount-token": []byte("a#b"), "relay-url": []byte("wss://relay.example.org/bridges/b8")}))
	o := c.mounts("mallorys", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "thesis", Bridge: &v1alpha1.BridgeSource{UID: "b8"}})
	c.waitForCondition(o, "SecretRefused", "thesis: the Secret bridge-b8 is owned by another object")
	c.waitForGrants(p, map[string]string{})
}
