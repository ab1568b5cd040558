package install

import (
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/datalayer/node-mounts/internal/cli/verify"
)

// The checks judge the same Deployment: what they call on cannot be off here.
func TestInstallAndVerifyAgreeOnWhetherTheOperatorIsEnabled(t *testing.T) {
	says := func(name, value string) corev1.Container {
		return corev1.Container{Name: name, Env: []corev1.EnvVar{{Name: gatewayVariable, Value: value}}}
	}
	for name, test := range map[string]struct {
		spec corev1.PodSpec
		on   bool
	}{
		"on":              {corev1.PodSpec{Containers: []corev1.Container{says("a", "true")}}, true},
		"on, with spaces": {corev1.PodSpec{Containers: []corev1.Container{says("a", " 1 ")}}, true},
		"off":             {corev1.PodSpec{Containers: []corev1.Container{says("a", "0")}}, false},
		"nothing said":    {corev1.PodSpec{Containers: []corev1.Container{{Name: "a"}}}, false},
		"a ConfigMap says it": {corev1.PodSpec{Containers: []corev1.Container{{Name: "a", Env: []corev1.EnvVar{{
			Name: gatewayVariable, ValueFrom: &corev1.EnvVarSource{ConfigMapKeyRef: &corev1.ConfigMapKeySelector{Key: "on"}},
		}}}}}, false},
		"an init container alone has it": {
			corev1.PodSpec{InitContainers: []corev1.Container{says("b", "true")}, Containers: []corev1.Container{{Name: "a"}}}, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: verify.DefaultOperator}}
			d.Spec.Template.Spec = test.spec
			for _, to := range []bool{true, false} {
				client := fake.NewClientset(d.DeepCopy())
				c := Cluster{Client: client}
				o, on, err := c.resolveOperator(t.Context(), Operator{Namespace: "ns", Name: d.Name})
				if err != nil {
					t.Fatal(err)
				}
				if found, err := c.enabledOperators(t.Context(), nil); err != nil || on != test.on || len(found) == 1 != test.on {
					t.Errorf("on: %t, and %v among all (%v)", on, found, err)
				}
				if err := c.setOperatorEnabled(t.Context(), o, to); err != nil {
					t.Errorf("turned to %t: %v", to, err)
				}
				current, err := client.AppsV1().Deployments("ns").Get(t.Context(), d.Name, metav1.GetOptions{})
				if err != nil || verify.ContainerEnabled(current.Spec.Template.Spec.Containers[0]) != to {
					t.Errorf("turned to %t: %+v, %v", to, current.Spec.Template.Spec.Containers, err)
				}
			}
		})
	}
}
