package client_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// full is a runtime that has everything.
func full() client.Runtime {
	return client.Runtime{
		Image: "jupyter", Command: []string{"start"}, Args: []string{"--now"}, Env: []corev1.EnvVar{{Name: "A", Value: "b"}},
		Resources: corev1.ResourceRequirements{Limits: corev1.ResourceList{corev1.ResourceMemory: resource.MustParse("1Gi")}},
		User:      2000, Group: 2001, FSGroup: 2002,
		Names: grant.NamesFor("example.org"), Volume: "folders", MountPath: "/granted",
		Companion: &client.Companion{
			Image: "helper", Command: []string{"help"}, Args: []string{"all"}, Env: []corev1.EnvVar{{Name: "C", Value: "d"}},
			MountGateway: true,
		},
		BlockerImage: "registry.example.org/busybox:1", NodeMountsImage: "node-mounts", Links: true, Home: "/home/ada",
		Volumes:        []corev1.Volume{{Name: "scratch", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}}},
		Mounts:         []corev1.VolumeMount{{Name: "scratch", MountPath: "/scratch"}},
		ServiceAccount: "runtimes", RuntimeClass: "nvidia", TerminationGracePeriod: time.Minute,
		ImagePullSecrets: []corev1.LocalObjectReference{{Name: "registry"}},
	}
}

func TestAReservationIsAddedToTheRequestForEphemeralStorage(t *testing.T) {
	r := client.Runtime{Image: "jupyter", Reserve: "8Gi"}
	r.Resources.Requests = corev1.ResourceList{corev1.ResourceEphemeralStorage: resource.MustParse("1Gi")}
	created, err := client.PodTemplate(r)
	must(t, err)
	if got := created.Spec.Containers[0].Resources.Requests.StorageEphemeral(); got.String() != "9Gi" || created.Annotations[names.Reserve] != "8Gi" {
		t.Errorf("it requests %v, and has the annotations %v", got, created.Annotations)
	}
	for _, invalid := range []client.Runtime{{Image: "jupyter", Reserve: "8"}, {Image: "jupyter", Reserve: "8Gi", SkipWait: true}} {
		if _, err := client.PodTemplate(invalid); err == nil {
			t.Errorf("%+v is accepted", invalid)
		}
	}
}

func TestAnImageIsEnoughForAPooledPod(t *testing.T) {
	created, err := client.PodTemplate(client.Runtime{Image: "jupyter"})
	must(t, err)
	if created.Labels[names.Label] != "true" || len(created.Spec.Volumes) != 1 || len(created.Spec.Containers) != 1 || len(created.Spec.InitContainers) != 2 {
		t.Fatalf("made %+v", created)
	}
	v, limit := created.Spec.Volumes[0], resource.MustParse("1Mi")
	if v.Name != "node-mount-gateway" || v.EmptyDir == nil || v.EmptyDir.Medium != "Memory" || v.EmptyDir.SizeLimit.Cmp(limit) != 0 {
		t.Errorf("the volume is %+v", v)
	}
	k := created.Spec.Containers[0]
	if k.Name != "runtime" || k.Image != "jupyter" || len(k.VolumeMounts) != 1 || len(k.Command) != 0 {
		t.Errorf("the container is %+v", k)
	}
	if m := k.VolumeMounts[0]; m.Name != v.Name || m.MountPath != "/mnt/datalayer" || *m.MountPropagation != "HostToContainer" {
		t.Errorf("it is mounted as %+v", m)
	}
	s := k.SecurityContext
	if *s.RunAsUser != 1000 || *s.RunAsGroup != 100 || !*s.RunAsNonRoot || *s.AllowPrivilegeEscalation ||
		!slices.Equal(s.Capabilities.Drop, []corev1.Capability{"ALL"}) || s.SeccompProfile.Type != "RuntimeDefault" {
		t.Errorf("it runs as %+v", s)
	}
	b := created.Spec.InitContainers[0]
	if b.Name != "block-cloud-metadata" || b.Image != "busybox:1.37" || !*b.SecurityContext.Privileged ||
		!slices.Equal(b.Command, []string{"ip", "route", "replace", "blackhole", "169.254.169.254/32"}) || len(b.VolumeMounts) != 0 {
		t.Errorf("the blocker is %+v", b)
	}
	if p := created.Spec; *p.AutomountServiceAccountToken || p.SecurityContext.SeccompProfile.Type != "RuntimeDefault" ||
		p.SecurityContext.FSGroup != nil || p.TerminationGracePeriodSeconds != nil || p.RuntimeClassName != nil {
		t.Errorf("the Pod is %+v", p)
	}
}

func TestEveryRuntimeFieldReachesTheTemplate(t *testing.T) {
	r := full()
	created, err := client.PodTemplate(r)
	must(t, err)
	p := created.Spec
	if created.Labels["example.org/node-mount-gateway"] != "true" || len(created.Labels) != 1 {
		t.Errorf("it has %+v", created.ObjectMeta)
	}
	if p.ServiceAccountName != "runtimes" || *p.RuntimeClassName != "nvidia" || *p.TerminationGracePeriodSeconds != 60 ||
		p.ImagePullSecrets[0].Name != "registry" || *p.SecurityContext.FSGroup != 2002 {
		t.Errorf("the Pod is %+v", p)
	}
	k := p.Containers[0]
	if k.Name != "runtime" || k.Command[0] != "start" || k.Args[0] != "--now" || k.Env[0].Value != "/home/ada" || k.Env[1].Name != "A" || *k.SecurityContext.RunAsUser != 2000 ||
		*k.SecurityContext.RunAsGroup != 2001 || k.Resources.Limits.Memory().String() != "1Gi" || k.VolumeMounts[0].MountPath != "/granted" ||
		k.VolumeMounts[0].Name != "folders" || k.VolumeMounts[1].MountPath != "/scratch" {
		t.Errorf("the runtime is %+v", k)
	}
	if p.InitContainers[0].Image != "registry.example.org/busybox:1" || p.InitContainers[1].Image != "node-mounts" {
		t.Errorf("the init containers are %+v", p.InitContainers)
	}
	c := p.Containers[1]
	if c.Name != "companion" || c.Image != "helper" || c.Command[0] != "help" || c.Args[0] != "all" || c.Env[0].Name != "C" ||
		*c.SecurityContext.RunAsUser != 2000 || *c.SecurityContext.RunAsGroup != 2001 ||
		c.VolumeMounts[0].MountPath != "/var/run/secrets/kubernetes.io/serviceaccount" || c.VolumeMounts[1].Name != "folders" {
		t.Errorf("the companion is %+v", c)
	}
	held := p.Volumes[2].Projected.Sources[0].ServiceAccountToken
	if p.Volumes[1].Name != "scratch" || held.Audience != "" || *held.ExpirationSeconds != 3600 || held.Path != "token" {
		t.Errorf("the volumes are %+v", p.Volumes)
	}
}

// The API takes whole seconds: less than was asked for would be too little.
func TestTheTerminationGracePeriodIsRoundedUp(t *testing.T) {
	for grace, want := range map[time.Duration]int64{time.Nanosecond: 1, 500 * time.Millisecond: 1, time.Second: 1, 1001 * time.Millisecond: 2} {
		created, err := client.PodTemplate(client.Runtime{Image: "jupyter", TerminationGracePeriod: grace})
		must(t, err)
		if got := *created.Spec.TerminationGracePeriodSeconds; got != want {
			t.Errorf("%v is %d s", grace, got)
		}
	}
}

func TestATemplateSharesNothingWithItsRuntime(t *testing.T) {
	r := full()
	first, err := client.PodTemplate(r)
	must(t, err)
	first.Labels["pool"], first.Spec.Containers[0].Command[0], first.Spec.ImagePullSecrets[0].Name = "x", "x", "x"
	first.Spec.Volumes[1].EmptyDir.Medium = "x"
	again, err := client.PodTemplate(r)
	must(t, err)
	want, err := client.PodTemplate(full())
	must(t, err)
	if !equality.Semantic.DeepEqual(again, want) {
		t.Errorf("after a change of the first template the second is %+v", again)
	}
}

func TestAnIncompleteRuntimeIsRefused(t *testing.T) {
	for name, change := range map[string]func(*client.Runtime){
		"no image":                         func(r *client.Runtime) { r.Image = "" },
		"links without the init container": func(r *client.Runtime) { r.SkipWait = true },
		"a wait without a command":         func(r *client.Runtime) { r.Command, r.StartAfter = nil, []string{"ada"} },
		"a wait for a path":                func(r *client.Runtime) { r.StartAfter = []string{"/granted/ada"} },
		"links in a mounted home":          func(r *client.Runtime) { r.Home = "/granted/ada" },
		"the volume as the home":           func(r *client.Runtime) { r.Home = "/granted" },
		"no image of the companion":        func(r *client.Runtime) { r.Companion.Image = "" },
		"a user below zero":                func(r *client.Runtime) { r.User = -1 },
		"less than no time to end":         func(r *client.Runtime) { r.TerminationGracePeriod = -5 * time.Second },
		"a relative path":                  func(r *client.Runtime) { r.MountPath = "granted" },
	} {
		t.Run(name, func(t *testing.T) {
			r := full()
			change(&r)
			if created, err := client.PodTemplate(r); err == nil || created != nil {
				t.Errorf("made %v, %v", created, err)
			}
		})
	}
}

// The page shows a template in full; this is what keeps it true.
func TestTheDocsShowTheGeneratedTemplate(t *testing.T) {
	page, err := os.ReadFile("../docs/reference/annotations.md")
	must(t, err)
	_, after, _ := strings.Cut(string(page), "```yaml\n")
	text, _, found := strings.Cut(after, "```")
	if !found {
		t.Fatal("the page has no template")
	}
	shown := &corev1.PodTemplateSpec{}
	must(t, yaml.UnmarshalStrict([]byte(text), shown))
	created, err := client.PodTemplate(client.Runtime{
		Image: "quay.io/jupyter/base-notebook:2026-01-05", Companion: &client.Companion{Image: "registry.example.org/companion:1.4"},
	})
	must(t, err)
	if !equality.Semantic.DeepEqual(shown, created) {
		want, err := yaml.Marshal(created)
		must(t, err)
		t.Errorf("it shows another template than\n%s", want)
	}
}

func TestTheRuntimeContainerStartsTheLinker(t *testing.T) {
	created, err := client.PodTemplate(full())
	must(t, err)
	want := []string{"/opt/node-mounts/node-mounts-sandbox", "link", "--volume=/granted", "--background"}
	if got := created.Spec.Containers[0].Lifecycle.PostStart.Exec.Command; !slices.Equal(got, want) {
		t.Errorf("it starts %q, want %q", got, want)
	}
}

func TestTheCommandStartsAfterItsMounts(t *testing.T) {
	created, err := client.PodTemplate(client.Runtime{
		Image: "jupyter", Command: []string{"jupyter", "lab"},
		MountPath: "/home", Home: "/home/jovyan", StartAfter: []string{"data"}, EnvFromTargets: []string{"keys"},
	})
	must(t, err)
	wait, runtime := created.Spec.InitContainers[1], created.Spec.Containers[0]
	if got := strings.Join(wait.Command, " "); got != "node-mounts-sandbox wait --volume=/home --copy-to=/opt/node-mounts" {
		t.Errorf("the init container runs %s", got)
	}
	if got := strings.Join(runtime.Command, " "); got != "/opt/node-mounts/node-mounts-sandbox exec --volume=/home --env-from=keys jovyan data -- jupyter lab" || runtime.WorkingDir != "/" {
		t.Errorf("the runtime container runs %s in %q", got, runtime.WorkingDir)
	}
}

func TestTheDefaultImageIsTheCharts(t *testing.T) {
	chart, err := os.ReadFile("../charts/node-mounts/Chart.yaml")
	must(t, err)
	var shipped struct{ AppVersion string }
	must(t, yaml.Unmarshal(chart, &shipped))
	if !strings.HasSuffix(client.DefaultNodeMountsImage, ":"+shipped.AppVersion) {
		t.Errorf("the image is %s, but the chart's version is %s", client.DefaultNodeMountsImage, shipped.AppVersion)
	}
}

// some is a runtime in which each option is set or not.
func some(random *rand.Rand) client.Runtime {
	r, all := client.Runtime{Image: "jupyter"}, full()
	for _, set := range []func(){
		func() { r.Command, r.Args = all.Command, all.Args },
		func() { r.Env = all.Env },
		func() { r.Resources = all.Resources },
		func() { r.User, r.Group = all.User, all.Group },
		func() { r.FSGroup = all.FSGroup },
		func() { r.Names = all.Names },
		func() { r.Volume = all.Volume },
		func() { r.MountPath = all.MountPath },
		func() { r.Companion = &client.Companion{Image: "companion"} },
		func() { r.Companion = all.Companion },
		func() { r.BlockerImage = all.BlockerImage },
		func() { r.AllowMetadataAccess = true },
		func() { r.Links, r.Home = true, all.Home },
		func() { r.Command, r.StartAfter, r.EnvFromTargets = all.Command, []string{"a"}, []string{"b"} },
		func() { r.Volumes, r.Mounts = all.Volumes, all.Mounts },
		func() { r.ServiceAccount = all.ServiceAccount },
		func() { r.RuntimeClass, r.TerminationGracePeriod = all.RuntimeClass, all.TerminationGracePeriod },
		func() { r.ImagePullSecrets = all.ImagePullSecrets },
	} {
		if random.IntN(2) == 0 {
			set()
		}
	}
	return r
}

func TestOnlyTheBlockerIsPrivileged(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 500 {
		r := some(random)
		created, err := client.PodTemplate(r)
		if err != nil {
			t.Fatalf("%+v: %v", r, err)
		}
		privileged := 0
		for _, k := range slices.Concat(created.Spec.InitContainers, created.Spec.Containers) {
			if s := k.SecurityContext; s.Privileged != nil && *s.Privileged {
				privileged++
			}
		}
		if privileged > 1 || (privileged == 0) != r.AllowMetadataAccess {
			t.Fatalf("%+v: %d privileged containers", r, privileged)
		}
	}
}

func podsAreCreatedAsMade(t *testing.T, api kubernetes.Interface) {
	for _, level := range []string{"privileged", "baseline", "restricted"} {
		_, err := api.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
			Name: level, Labels: map[string]string{"pod-security.kubernetes.io/enforce": level},
		}}, metav1.CreateOptions{})
		must(t, err)
	}
	random := rand.New(rand.NewPCG(5, 6))
	runtimes := []client.Runtime{{Image: "jupyter"}, full()}
	for range 20 {
		runtimes = append(runtimes, some(random))
	}
	for i, r := range runtimes {
		r.RuntimeClass = "" // there is none on this server
		t.Run(fmt.Sprintf("a Pod is created as it was made, %d", i), func(t *testing.T) { createdAsMade(t, api, r) })
	}
	t.Run("a Pod with the block needs a privileged namespace", func(t *testing.T) {
		for _, level := range []string{"baseline", "restricted"} {
			if _, err := create(t, api, level, client.Runtime{Image: "jupyter"}); !apierrors.IsForbidden(err) {
				t.Errorf("in a %s namespace: %v", level, err)
			}
		}
	})
	t.Run("a Pod without it is content with a restricted one", func(t *testing.T) {
		for _, r := range []client.Runtime{{Image: "jupyter"}, full()} {
			r.AllowMetadataAccess, r.RuntimeClass = true, ""
			_, err := create(t, api, "restricted", r)
			must(t, err)
		}
	})
}

// strictly is the template as it is read from a file: unknown fields and
// fields of another type are errors.
func strictly(t *testing.T, r client.Runtime) *corev1.PodTemplateSpec {
	t.Helper()
	created, err := client.PodTemplate(r)
	must(t, err)
	text, err := yaml.Marshal(created)
	must(t, err)
	read := &corev1.PodTemplateSpec{}
	must(t, yaml.UnmarshalStrict(text, read))
	if !equality.Semantic.DeepEqual(read, created) {
		t.Errorf("it was written as\n%s", text)
	}
	return read
}

func create(t *testing.T, api kubernetes.Interface, in string, r client.Runtime) (*corev1.Pod, error) {
	t.Helper()
	created := strictly(t, r)
	p := &corev1.Pod{ObjectMeta: created.ObjectMeta, Spec: created.Spec}
	p.GenerateName = "pool-"
	return api.CoreV1().Pods(in).Create(t.Context(), p, metav1.CreateOptions{FieldValidation: metav1.FieldValidationStrict})
}

func createdAsMade(t *testing.T, api kubernetes.Interface, r client.Runtime) {
	p, err := create(t, api, "privileged", r)
	must(t, err)
	created, err := client.PodTemplate(r)
	must(t, err)
	// What was set has stayed; the server has added its defaults.
	if !equality.Semantic.DeepDerivative(created.Spec, p.Spec) || !equality.Semantic.DeepDerivative(created.Labels, p.Labels) {
		t.Errorf("made %+v\ncreated %+v", created.Spec, p.Spec)
	}
}

func TestATemplateWithAUserNamespaceMountsTheVolumeReadOnlyInEveryContainer(t *testing.T) {
	template, err := client.PodTemplate(client.Runtime{Image: "a", UserNamespace: true, Companion: &client.Companion{Image: "b", MountGateway: true}})
	if err != nil || template.Spec.HostUsers == nil || *template.Spec.HostUsers {
		t.Fatalf("the template is %+v, %v", template, err)
	}
	for _, c := range append(template.Spec.InitContainers, template.Spec.Containers...) {
		for _, m := range c.VolumeMounts {
			if !m.ReadOnly {
				t.Errorf("%s has the mount %+v", c.Name, m)
			}
		}
	}
}
