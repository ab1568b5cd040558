package chart

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// aService has the pool "assistants".
const aService = `{store.url: "s3://acme", services.agent: {repositories: ["https://github.com/acme/*"], pools: {assistants: {image: "agent:v1"}}}}`

// inPool returns values for the pool of aService.
func inPool(values string) string { return "services.agent.pools.assistants: " + values }

// customObject decodes the custom resource with this kind and name strictly.
func customObject[T any](t *testing.T, r rendered, kind, name string) (object T) {
	t.Helper()
	text, exists := r.custom[kind+"/"+name]
	if !exists {
		t.Fatalf("there is no %s %s", kind, name)
	}
	ok(t, yaml.UnmarshalStrict([]byte(text), &object))
	return object
}

func podOfPool(t *testing.T, values ...string) corev1.PodTemplateSpec {
	t.Helper()
	r := must(t, append([]string{aService}, values...)...)
	return customObject[sandboxTemplate](t, r, "SandboxTemplate", "assistants").Spec.PodTemplate
}

func TestAPoolHasTheChartsImageAndReservesDiskSpace(t *testing.T) {
	t.Parallel()
	for values, want := range map[string][2]string{
		"{}":                            {"3072Mi", "3328Mi"},
		"services.agent.maxSize: 100Gi": {"12288Mi", "12544Mi"},
		inPool("{reserve: 600Mi}"):      {"600Mi", "856Mi"},
		inPool("{reserve: 0}"):          {"", "0"},
	} {
		p := podOfPool(t, "image.tag: v2", values)
		got := [2]string{p.Annotations[names.Label+"-reserve"], p.Spec.Containers[0].Resources.Requests.StorageEphemeral().String()}
		if got != want {
			t.Errorf("%s: it reserves and requests %q, want %q", values, got, want)
		}
		if image := p.Spec.InitContainers[0].Image; len(p.Spec.InitContainers) != 1 || image != "ghcr.io/datalayer/node-mounts:v2" {
			t.Errorf("%s: the first of %d init containers has the image %s", values, len(p.Spec.InitContainers), image)
		}
	}
}

func TestARootIsNeverRootOnTheNode(t *testing.T) {
	t.Parallel()
	runc := customObject[sandboxTemplate](t, must(t, aService, "{image.tag: v2, services.agent.pools.any.root: true}"), "SandboxTemplate", "any").Spec.PodTemplate.Spec
	if runc.HostUsers == nil || *runc.HostUsers || runc.Containers[0].Image != "ghcr.io/datalayer/node-mounts-root:v2" {
		t.Errorf("under runc, the Pod is %+v", runc)
	}
	gvisor := podOfPool(t, inPool("{root: true, runtime: gvisor}")).Spec
	if gvisor.RuntimeClassName == nil || gvisor.HostUsers != nil || gvisor.Containers[0].VolumeMounts[0].ReadOnly {
		t.Errorf("under gVisor, the Pod is %+v", gvisor)
	}
}

func TestAPodTemplateChangesOnlyWhatItNames(t *testing.T) {
	t.Parallel()
	want := podOfPool(t)
	want.Labels["team"] = "red"
	want.Spec.SecurityContext.RunAsUser = new(int64(7))
	want.Spec.Volumes = append(want.Spec.Volumes, corev1.Volume{Name: "shm"})
	sandbox := &want.Spec.Containers[0]
	sandbox.Env = []corev1.EnvVar{{Name: "HOME", Value: "/home/me"}, {Name: "TZ", Value: "UTC"}, {Name: "LANG", Value: "C"}}
	sandbox.VolumeMounts = append(sandbox.VolumeMounts, corev1.VolumeMount{Name: "shm", MountPath: "/dev/shm"})
	sandbox.LivenessProbe = nil
	delete(sandbox.Resources.Limits, corev1.ResourceCPU)
	want.Spec.Containers = append(want.Spec.Containers, corev1.Container{Name: "proxy", Image: "proxy"})

	got := podOfPool(t, inPool(`{resources: {limits: {cpu: null}}, podTemplate: {metadata: {labels: {team: red}}, spec: {
  securityContext: {runAsUser: 7}, volumes: [{name: shm}],
  containers: [{name: proxy, image: proxy}, {name: sandbox, livenessProbe: null, volumeMounts: [{name: shm, mountPath: /dev/shm}],
    env: [{name: TZ, value: UTC}, {name: HOME, value: /home/me}, {name: LANG, value: C}]}]}}}`))
	if !equality.Semantic.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
}

func TestAServiceGetsItsPolicyAndReachesOnlyItsPools(t *testing.T) {
	t.Parallel()
	r := must(t, aService, `services.agent: {namespace: apps, images: ["ghcr.io/acme/**"], limits: {stored: 10Gi}, allow: [{home: {path: "homes/$(user)"}}]}`)
	var want v1alpha1.MountPolicy
	ok(t, yaml.UnmarshalStrict([]byte(`spec:
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: datalayer-runtimes}}
  limits: {stored: 10Gi}
  allow:
    - {home: {path: "homes/$(user)"}}
    - {empty: {}, copyOnWrite: {maxSize: 1Gi}}
    - {secret: {name: "$(user)-keys"}}
    - {git: {url: "https://github.com/acme/*", secretNames: ["$(user)-git"]}, copyOnWrite: {maxSize: 1Gi}}
    - {image: {reference: "ghcr.io/acme/**"}, copyOnWrite: {maxSize: 1Gi}}`), &want))
	if got := customObject[v1alpha1.MountPolicy](t, r, "MountPolicy", "agent"); !equality.Semantic.DeepEqual(got.Spec, want.Spec) {
		t.Errorf("the policy is %+v", got.Spec)
	}
	network := named[*networkingv1.NetworkPolicy](t, r.objects, "assistants").Spec
	from := network.Ingress[0].From[0].NamespaceSelector.MatchLabels[corev1.LabelMetadataName]
	isKept := named[*networkingv1.NetworkPolicy](t, r.objects, "assistants").Annotations["helm.sh/resource-policy"] == "keep"
	if !isKept || !slices.Contains(network.PolicyTypes, networkingv1.PolicyTypeEgress) || len(network.Egress) > 0 {
		t.Error("removing the pool would let its running sandboxes reach any address")
	}
	if from != "apps" || !selects(t, &network.PodSelector, podOfPool(t)) {
		t.Errorf("the NetworkPolicy is %+v", network)
	}
	if len(all[*corev1.Namespace](r.objects)) > 0 || len(all[*corev1.Secret](slices.Concat(r.objects, r.hooks))) > 0 {
		t.Error("the chart renders a namespace or a Secret")
	}
}

func TestTheJobMayCreateOnlyATokenKeyThatTheValuesDoNotName(t *testing.T) {
	t.Parallel()
	for values, want := range map[string][]string{
		"{}":                                 {"agent/sandbox-token-key", runtimes + "/agent.sandbox-token-key.pub"},
		"services.agent.tokenKeySecret: own": {"agent/own", runtimes + "/agent.own.pub", "--must-exist"},
	} {
		r := must(t, aService, values)
		args := named[*batchv1.Job](t, r.hooks, "agent-token-key").Spec.Template.Spec.Containers[0].Args
		published := runtimes + "/" + podOfPool(t, values).Spec.Volumes[3].ConfigMap.Name
		if !slices.Equal(args, want) || published != want[1] {
			t.Errorf("%s: the Job has the arguments %q, and the pool reads %s", values, args, published)
		}
		may := strings.Join(rights(t, r.hooks), "\n")
		if mayCreate := strings.Contains(may, "create secrets in agent"); mayCreate != (len(want) == 2) || strings.Contains(may, "secrets in "+runtimes) {
			t.Errorf("%s: the Job may:\n%s", values, may)
		}
	}
}

func TestAServiceThatCannotWorkIsRefused(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		"services.agent.namespace: " + runtimes:                     "every node could read its token key",
		`{namespaces: ["*"], credentials: false}`:                   "every node could read its token key",
		"services.agent.namespace: " + namespace:                    "amounts to root on the nodes",
		"services.agent.sandboxNamespace: other":                    "add it to namespaces",
		"namespaces: [other, " + runtimes + "]":                     "needs sandboxNamespace",
		"services.agent.maxSize: 10":                                "with a unit",
		`services.agent.secrets: ["${user}-keys"]`:                  "secrets",
		"services.agent.repositories: [github.com/acme/*]":          "repositories",
		inPool("{resources: {requests: {ephemeral-storage: 1Gi}}}"): "lower its reserve",
		inPool("{networkPolicy: {egress: []}}"):                     "needs the value internet",
		inPool("{resources: {limits: {ephemeral-storage: 2Gi}}}"):   "lower its reserve",
		"controller.enabled: false":                                 "needs controller.enabled",
		"services.default: {}":                                      "default",
		"services.other.pools.assistants: {image: a}":               "both have the pool",
		"services.agent.pools.other: {replicas: 1}":                 "has no image",
		inPool("{replica: 1}"):                                      "replica",
		inPool("{resources: {requests: {memory: 4Gi}}}"):            "raise its resources.limits.memory",
		inPool("{resources: {limits: {cpu: 10m}}}"):                 "raise its resources.limits.cpu",
		inPool("{podTemplate: {spec: {containers: [{name: a}]}}}"):  "name it sandbox",
	} {
		_, err := render(t, aService, values)
		wantError(t, err, want)
	}
	if r := must(t, aService, "services.agent.pools.assistants: null", "services.other: null"); len(r.custom) != 1 {
		t.Errorf("null leaves %d custom resources, want only the policy", len(r.custom))
	}
}

// valuesOnPages returns the values with services that the docs show, by their pages.
func valuesOnPages(t *testing.T) map[string][]string {
	t.Helper()
	block := regexp.MustCompile("(?s)(?:```yaml|-f - <<'END')\n(.*?)\n(?:```|END)\n")
	found := map[string][]string{}
	ok(t, filepath.WalkDir("../../docs", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(file) != ".md" {
			return err
		}
		text, err := os.ReadFile(file)
		for _, match := range block.FindAllStringSubmatch(string(text), -1) {
			if strings.Contains("\n"+match[1], "\nservices:\n") {
				found[filepath.Base(file)] = append(found[filepath.Base(file)], match[1])
			}
		}
		return err
	}))
	return found
}

func TestTheServicesOnThePagesRender(t *testing.T) {
	t.Parallel()
	pages := valuesOnPages(t)
	if first := pages["production.md"]; len(first) != 1 || strings.Count(first[0], "\n") >= 20 {
		t.Errorf("the first installation needs more than one file of 20 lines: %q", first)
	}
	for page, blocks := range pages {
		for _, values := range blocks {
			if _, err := render(t, exampleValues(t, "coding-agent"), values); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}
