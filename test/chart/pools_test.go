package chart

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// sandboxTemplate is the part of a SandboxTemplate that agent-sandbox copies into each Sandbox of a pool.
type sandboxTemplate struct {
	metav1.PartialObjectMetadata `json:",inline"`
	Spec                         struct {
		PodTemplate corev1.PodTemplateSpec `json:"podTemplate"`
		// agent-sandbox takes only the rules.
		NetworkPolicy networkingv1.NetworkPolicySpec `json:"networkPolicy"`
	} `json:"spec"`
}

// excerpt returns the first group of a pattern in a file of the repository.
func excerpt(t *testing.T, file, pattern string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", file))
	ok(t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has nothing that matches %s", file, pattern)
	}
	return match[1]
}

// templateOfPool reads the first document of a pool's manifest.
func templateOfPool(t *testing.T, file string) (template sandboxTemplate) {
	t.Helper()
	ok(t, yaml.Unmarshal(excerpt(t, file, `(?s)^(.*?)\n---\n`), &template))
	return template
}

// poolsPassStrictAdmission needs the kinds of agentSandbox.
func poolsPassStrictAdmission(t *testing.T, j *judge) {
	for _, level := range []string{"baseline", "restricted"} {
		meta := metav1.ObjectMeta{Name: level, Labels: map[string]string{"pod-security.kubernetes.io/enforce": level}}
		_, err := j.admin.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: meta}, metav1.CreateOptions{})
		ok(t, err)
	}
	j.enforceGKEPolicy(t, "restricted")
	admitPod := func(level string, template sandboxTemplate) error {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "warm"}, Spec: template.Spec.PodTemplate.Spec}
		return j.create(t.Context(), j.admin, level, p, true)
	}
	admitSandbox := func(template sandboxTemplate) error {
		return j.post(t.Context(), "/apis/agents.x-k8s.io/v1beta1/namespaces/restricted/sandboxes", map[string]any{
			"apiVersion": "agents.x-k8s.io/v1beta1", "kind": "Sandbox", "metadata": map[string]any{"generateName": "warm-"}, "spec": template.Spec,
		})
	}

	ofChart := func(values ...string) sandboxTemplate {
		return customObject[sandboxTemplate](t, must(t, append([]string{exampleValues(t, "coding-agent")}, values...)...), "SandboxTemplate", "assistants")
	}
	example, forGKE := ofChart(), ofChart(valuesOnPages(t)["runtimes.md"]...).Spec.PodTemplate.Spec
	built, err := client.PodTemplate(client.Runtime{Image: "sandbox", AllowMetadataAccess: true, Resources: example.Spec.PodTemplate.Spec.Containers[0].Resources})
	ok(t, err)
	var ofClient sandboxTemplate
	ofClient.Spec.PodTemplate = *built
	for name, template := range map[string]sandboxTemplate{
		"the coding agent's": example, "the application's": templateOfPool(t, "docs/application-pool.yaml"), "the Go client's": ofClient,
	} {
		t.Run(name, func(t *testing.T) {
			wantError(t, admitPod("restricted", template), "")
			verdict(t, admitSandbox(template), "runtimeClassName: gvisor")
			spec := &template.Spec.PodTemplate.Spec
			spec.RuntimeClassName, spec.NodeSelector, spec.Tolerations = forGKE.RuntimeClassName, forGKE.NodeSelector, forGKE.Tolerations
			verdict(t, admitSandbox(template), "")
		})
	}
	t.Run("the root's passes only baseline, and has limits", func(t *testing.T) {
		template := ofChart("services.coding-agent.pools.assistants.root: true")
		wantError(t, admitPod("baseline", template), "")
		wantError(t, admitPod("restricted", template), "violates PodSecurity")
		spec := template.Spec.PodTemplate.Spec
		for _, c := range slices.Concat(spec.InitContainers, spec.Containers) {
			if limits := c.Resources.Limits; limits.Cpu().IsZero() || limits.Memory().IsZero() {
				t.Errorf("the container %s has only the limits %v", c.Name, limits)
			}
		}
	})
}

// enforceGKEPolicy applies agent-sandbox's admission policy for GKE to one namespace. The policy comes from the Go
// module of the release whose sandboxd is in our image.
func (j *judge) enforceGKEPolicy(t *testing.T, namespace string) {
	t.Helper()
	version := excerpt(t, "Dockerfile", `sandboxd@(v\S+)`)
	download := exec.CommandContext(t.Context(), "go", "mod", "download", "-json", "sigs.k8s.io/agent-sandbox@"+string(version))
	download.Dir = t.TempDir() // outside our module, whose go.sum must not change
	out, err := download.Output()
	if err != nil {
		t.Fatalf("downloading agent-sandbox: %v: %s", err, out)
	}
	var module struct{ Dir string }
	ok(t, json.Unmarshal(out, &module))
	text, err := os.ReadFile(filepath.Join(module.Dir, "examples/policy/vap/secure-sandbox-policy.yaml"))
	ok(t, err)
	var policy admissionv1.ValidatingAdmissionPolicy
	ok(t, yaml.UnmarshalStrict(text, &policy))

	api := j.admin.AdmissionregistrationV1()
	_, err = api.ValidatingAdmissionPolicies().Create(t.Context(), &policy, metav1.CreateOptions{})
	ok(t, err)
	_, err = api.ValidatingAdmissionPolicyBindings().Create(t.Context(), &admissionv1.ValidatingAdmissionPolicyBinding{
		ObjectMeta: metav1.ObjectMeta{Name: policy.Name},
		Spec: admissionv1.ValidatingAdmissionPolicyBindingSpec{
			PolicyName: policy.Name, ValidationActions: []admissionv1.ValidationAction{admissionv1.Deny},
			MatchResources: &admissionv1.MatchResources{NamespaceSelector: &metav1.LabelSelector{MatchLabels: map[string]string{corev1.LabelMetadataName: namespace}}},
		},
	}, metav1.CreateOptions{})
	ok(t, err)
	apiserver.WaitForAdmissionPolicies(t, j.admin)
}
