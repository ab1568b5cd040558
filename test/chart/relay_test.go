package chart

import (
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/engine"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apilabels "k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/bridge/relaycmd"
	"github.com/datalayer/node-mounts/test/apiserver"
)

const relayName = fullname + "-relay"

func withRelay(t testing.TB, more ...string) (rendered, corev1.PodTemplateSpec) {
	t.Helper()
	r := must(t, append([]string{least, "relay: {deploy: true}"}, more...)...)
	return r, named[*appsv1.Deployment](t, r.objects, relayName).Spec.Template
}

func TestTheRelayAcceptsItsFlags(t *testing.T) {
	_, pod := withRelay(t, "relay: {host: relay.example.org, extraArgs: [--max-bridges=5]}")
	if err := relaycmd.Command().ParseFlags(pod.Spec.Containers[0].Args); err != nil {
		t.Error(err)
	}
}

func TestWithoutAClaimTheRelayForgetsItsBridges(t *testing.T) {
	r, pod := withRelay(t, `relay: {stateSize: ""}`)
	if pod.Spec.Volumes[0].EmptyDir == nil || len(all[*corev1.PersistentVolumeClaim](r.objects)) != 0 {
		t.Errorf("its state is in %+v", pod.Spec.Volumes)
	}
}

// Policies add up, so none but its own may choose the relay's Pod.
func TestTheRelayIsChosenByItsServiceAndItsPolicyAlone(t *testing.T) {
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

// objects are what a chart finds when it looks them up.
type objects []runtime.Object

func (o objects) GetClientFor(_, _ string) (dynamic.NamespaceableResourceInterface, bool, error) {
	return fake.NewSimpleDynamicClient(scheme.Scheme, o...).Resource(corev1.SchemeGroupVersion.WithResource("secrets")), true, nil
}

func TestTheRelaysSecretSurvivesUpgrades(t *testing.T) {
	secretIn := func(there ...runtime.Object) *corev1.Secret {
		t.Helper()
		var values map[string]any
		ok(t, yaml.Unmarshal([]byte("{relay: {deploy: true}, "+least+"}"), &values))
		served := &common.Capabilities{KubeVersion: common.KubeVersion{Version: "v1.37.0"}}
		full, err := util.ToRenderValues(the(t), values, common.ReleaseOptions{Name: "nm", Namespace: namespace}, served)
		ok(t, err)
		files, err := engine.RenderWithClientProvider(the(t), full, objects(there))
		ok(t, err)
		var r rendered
		return named[*corev1.Secret](t, r.decode(t, files["node-mounts/templates/relay.yaml"]), relayName)
	}
	first := secretIn()
	if len(first.Data["key"]) < 16 || len(first.Data["token"]) < 16 || string(first.Data["key"]) == string(first.Data["token"]) {
		t.Errorf("the first ones are %q", first.Data)
	}
	if next := secretIn(first); string(next.Data["key"]) != string(first.Data["key"]) || string(next.Data["token"]) != string(first.Data["token"]) {
		t.Errorf("%q became %q", first.Data, next.Data)
	}
}

// A namespace that lets in what is most restricted lets the relay in.
func TestTheRelayIsWithinTheRestrictedPodSecurity(t *testing.T) {
	client := apiserver.Start(t).Client(t)
	const strict = "strict"
	_, err := client.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name: strict, Labels: map[string]string{"pod-security.kubernetes.io/enforce": "restricted", "pod-security.kubernetes.io/enforce-version": "latest"},
	}}, metav1.CreateOptions{})
	ok(t, err)
	_, template := withRelay(t)
	pod := &corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}
	pod.Name = relayName
	_, err = client.CoreV1().Pods(strict).Create(t.Context(), pod, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	ok(t, err)
	pod.Spec.SecurityContext.RunAsNonRoot = nil // else the namespace would admit every Pod
	if _, err = client.CoreV1().Pods(strict).Create(t.Context(), pod, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}}); err == nil {
		t.Error("a Pod that may be root is let in")
	}
}
