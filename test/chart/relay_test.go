package chart

import (
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apilabels "k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/internal/bridge/relaycmd"
)

const relayName = fullname + "-relay"

func withRelay(t testing.TB, more ...string) (rendered, corev1.PodTemplateSpec) {
	t.Helper()
	r := must(t, append([]string{least, "relay: {deploy: true, existingSecret: relay}"}, more...)...)
	return r, named[*appsv1.Deployment](t, r.objects, relayName).Spec.Template
}

func TestTheRelayAcceptsItsFlags(t *testing.T) {
	t.Parallel()
	_, pod := withRelay(t, "relay: {host: relay.example.org, extraArgs: [--max-bridges=5]}")
	if err := relaycmd.Command().ParseFlags(pod.Spec.Containers[0].Args); err != nil {
		t.Error(err)
	}
}

func TestWithoutAClaimTheRelayForgetsItsBridges(t *testing.T) {
	t.Parallel()
	r, pod := withRelay(t, `relay: {stateSize: ""}`)
	if pod.Spec.Volumes[0].EmptyDir == nil || len(all[*corev1.PersistentVolumeClaim](r.objects)) != 0 {
		t.Errorf("its state is in %+v", pod.Spec.Volumes)
	}
}

// Policies add up, so none but its own may choose the relay's Pod.
func TestTheRelayIsChosenByItsServiceAndItsPolicyAlone(t *testing.T) {
	t.Parallel()
	r, pod := withRelay(t)
	for _, p := range all[*networkingv1.NetworkPolicy](r.objects) {
		selector, err := metav1.LabelSelectorAsSelector(&p.Spec.PodSelector)
		ok(t, err)
		if got := selector.Matches(apilabels.Set(pod.Labels)); got != (p.Name == relayName) {
			t.Errorf("%s chooses the relay: %v", p.Name, got)
		}
	}
	service := apilabels.SelectorFromSet(named[*corev1.Service](t, r.objects, relayName).Spec.Selector)
	if !service.Matches(apilabels.Set(pod.Labels)) || service.Matches(apilabels.Set(agents(t, r).Spec.Template.Labels)) {
		t.Errorf("the Service chooses %s", service)
	}
}
