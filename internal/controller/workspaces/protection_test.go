package workspaces

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1apply "k8s.io/client-go/applyconfigurations/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
)

const protectionLimit = 3 * time.Hour

func testProtection(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(protectedNode){
		"a slow save protects, and leaves nothing behind": slowSaveProtects,
		"an endless failure protects once":                endlessFailureProtectsOnce,
		"chained failures share one limit":                chainedFailuresShareOneLimit,
		"an administrator's annotations stay":             administratorsAnnotationsStay,
		"a release leaves another's annotations":          twoReleasesProtect,
		"a node that is out of service is not protected":  lostNodeIsNotProtected,
	} {
		t.Run(name, func(t *testing.T) {
			n := protectedNode{fixture: newFixture(t, api), release: names, node: &corev1.Node{}}
			n.clock.SetTime(n.clock.Now().Truncate(time.Second))
			n.node.Name = n.namespace
			n.must(api.Create(t.Context(), n.node))
			test(n)
		})
	}
}

type protectedNode struct {
	*fixture
	release grant.Names
	node    *corev1.Node
}

// unsaved returns a workspace whose condition Saved has just got this status.
func (n protectedNode) unsaved(name string, status metav1.ConditionStatus) *catalog.Summary {
	w := &catalog.Summary{Conditions: []catalog.Condition{{Type: v1alpha1.ConditionSaved, Status: status, Since: n.clock.Now()}}}
	w.Namespace, w.Name = "red", name
	return w
}

// expectValues runs a new protector, as after a restart. want is "CLUSTER-AUTOSCALER,KARPENTER".
func (n protectedNode) expectValues(want string, awaited ...*catalog.Summary) (requeueAfter time.Duration) {
	n.Helper()
	r := protector{Catalog: &catalog.Catalog{Names: n.release, Reader: n.api, Writer: n.api, Clock: n.clock, Events: n.events}, limit: protectionLimit}
	requeueAfter, err := r.update(n.Context(), n.node.Name, awaited)
	n.must(err)
	n.reload(n.node)
	if got := n.node.Annotations[scaleDownDisabled] + "," + n.node.Annotations[doNotDisrupt]; got != want {
		n.Fatalf("the annotations are %v, want %q", n.node.Annotations, want)
	}
	return requeueAfter
}

func (n protectedNode) set(key, value string) {
	metav1.SetMetaDataAnnotation(&n.node.ObjectMeta, key, value)
	n.must(n.api.Update(n.Context(), n.node))
}

func slowSaveProtects(n protectedNode) {
	slow := n.unsaved("slow", metav1.ConditionUnknown)
	n.clock.Step(n.expectValues(",", slow))
	n.expectValues("true,true", slow)
	n.expectValues(",")
	n.clock.Step(n.expectValues(","))
	if requeueAfter := n.expectValues(","); requeueAfter != 0 || len(n.node.Annotations) > 0 {
		n.Errorf("the annotations are %v, and the next reconcile is in %s", n.node.Annotations, requeueAfter)
	}
}

func endlessFailureProtectsOnce(n protectedNode) {
	stuck := n.unsaved("stuck", metav1.ConditionFalse)
	n.clock.Step(n.expectValues("true,true", stuck))
	n.expectValues(",", stuck)
	n.clock.Step(protectionCooldown)
	n.expectValues(",", stuck)
	if got := n.node.Annotations[protectionKey(names)]; got != `{"unsaved":["red/stuck"]}` {
		n.Errorf("the Node shows %s", got)
	}
	n.expectValues("true,true", stuck, n.unsaved("later", metav1.ConditionFalse))
	close(n.events.Events)
	for _, reason := range []string{"NodeMountProtected", "NodeMountProtectionExpired", "NodeMountProtected"} {
		if got := <-n.events.Events; !strings.Contains(got, reason) {
			n.Errorf("the Event is %q, want %s", got, reason)
		}
	}
}

func chainedFailuresShareOneLimit(n protectedNode) {
	const step = 10 * time.Minute
	chain := func(period time.Duration, want string) {
		for i := range int(period / step) {
			n.expectValues(want, n.unsaved(fmt.Sprint("link-", i), metav1.ConditionFalse))
			n.clock.Step(step)
			n.expectValues(",")
		}
	}
	chain(protectionLimit, "true,true")
	chain(protectionCooldown, ",")
	chain(step, "true,true")
}

func administratorsAnnotationsStay(n protectedNode) {
	failing := n.unsaved("failing", metav1.ConditionFalse)
	n.set(scaleDownDisabled, "true")
	n.expectValues("true,true", failing)
	n.expectValues("true,")

	n.expectValues("true,true", failing)
	n.set(doNotDisrupt, "false")
	n.expectValues("true,false", failing)
	n.expectValues("true,false")

	n.node.Annotations = nil
	n.must(n.api.Update(n.Context(), n.node))
	n.expectValues("true,true", failing)
	applied := corev1apply.Node(n.node.Name).WithAnnotations(map[string]string{doNotDisrupt: "true"})
	n.must(n.api.Apply(n.Context(), applied, client.FieldOwner("gitops")))
	n.expectValues(",true")
}

func twoReleasesProtect(first protectedNode) {
	second := first
	second.release = grant.NamesFor("example.org")
	failing := first.unsaved("failing", metav1.ConditionFalse)
	first.expectValues("true,true", failing)
	second.expectValues("true,true", failing)
	second.expectValues("true,true")
	first.expectValues(",")
}

func lostNodeIsNotProtected(n protectedNode) {
	failing := n.unsaved("failing", metav1.ConditionFalse)
	n.expectValues("true,true", failing)
	n.node.Spec.Taints = []corev1.Taint{{Key: corev1.TaintNodeOutOfService, Effect: corev1.TaintEffectNoExecute}}
	n.must(n.api.Update(n.Context(), n.node))
	n.expectValues(",", failing)
}
