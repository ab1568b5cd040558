package client

import (
	"cmp"
	"fmt"
	"maps"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
)

// The names of the containers, and the defaults for the fields of [Runtime].
const (
	DefaultRuntime   = "runtime"
	DefaultCompanion = "companion"
	// DefaultBlocker is the name of the init container that blocks MetadataAddress.
	DefaultBlocker = "block-cloud-metadata"
	// DefaultUser and DefaultGroup are the IDs of jovyan, the user of Jupyter's images.
	DefaultUser  = 1000
	DefaultGroup = 100
	// DefaultBlockerImage provides a shell and an ip command that supports blackhole routes.
	DefaultBlockerImage = "busybox:1.37"
	// MetadataAddress is the address of the cloud metadata service, which serves the node's
	// credentials.
	MetadataAddress = "169.254.169.254"
)

// The volume with the companion's token, and the path where Kubernetes clients expect it.
const (
	tokenVolume  = "companion-token"
	tokenPath    = "/var/run/secrets/kubernetes.io/serviceaccount"
	tokenSeconds = 3600 // kubelet renews the token before it expires
)

// Runtime describes a pooled Pod for [PodTemplate]. Only Image is required. Set anything that mounts do not depend on,
// such as labels, a node selector or tolerations, in the returned template.
type Runtime struct {
	// Image, Command, Args and Env configure the runtime container.
	Image   string
	Command []string
	Args    []string
	Env     []corev1.EnvVar
	// Resources of the container; none by default.
	Resources corev1.ResourceRequirements
	// Reserve is the node disk space, such as "8Gi", that the Pod gets before it is ready: twice the size of its
	// writable copies, plus their bases. It is added to the container's ephemeral-storage request.
	Reserve string
	// User and Group are the IDs that the container runs as; zero means DefaultUser and
	// DefaultGroup. User code never runs as root. They own the home folders that the agent creates.
	User, Group int64
	// FSGroup is the Pod's fsGroup; zero means none. It does not affect granted mounts.
	FSGroup int64

	// UserNamespace gives the Pod its own user namespace (hostUsers: false). Its storage must support idmapped
	// mounts, which NFS does not, and gVisor cannot run it: see docs/guides/runtimes.md.
	UserNamespace bool

	// Names, Volume and MountPath must match the agent's settings; zero values select its defaults.
	Names     grant.Names
	Volume    string
	MountPath string

	// Companion is an optional second container that runs no user code.
	Companion *Companion

	// BlockerImage is the image of the init container that blocks MetadataAddress;
	// empty means DefaultBlockerImage.
	BlockerImage string
	// AllowMetadataAccess omits the init container that blocks MetadataAddress, so that the Pod has no privileged
	// container. Use it if the cluster's network blocks the address, or outside a cloud.
	AllowMetadataAccess bool

	// NodeMountsImage is the image of the init container that runs `node-mounts-sandbox wait`, so that
	// no container starts before the node's agent has prepared the volume; empty means
	// DefaultNodeMountsImage.
	NodeMountsImage string
	// SkipWait omits the init container that waits for the node's agent. A Pod that starts before its node's agent may
	// then be unable to receive mounts: see grant.CodeVolumeNotEmpty and grant.CodeStartedEarly.
	SkipWait bool
	// StartAfter lists targets that must be mounted before Command starts. The Pod is ready meanwhile.
	StartAfter []string
	// EnvFromTargets lists targets of grant.KindSecret that must be mounted before Command starts. Their keys become
	// environment variables of Command.
	EnvFromTargets []string
	// Home is the container's $HOME; empty means the image's. If it is beneath MountPath, as with
	// "/home/jovyan" and "/home", it is a mount: Command starts there, once it is mounted.
	Home string
	// Links keeps a symlink in $HOME for each mount. User must be able to write there.
	Links bool

	// Volumes and Mounts are additional volumes of the runtime container.
	Volumes []corev1.Volume
	Mounts  []corev1.VolumeMount

	// ServiceAccount is the account of the companion's token; empty means "default".
	ServiceAccount string
	// RuntimeClass is the Pod's runtime class; empty means the cluster's default.
	RuntimeClass string
	// TerminationGracePeriod is rounded up to whole seconds; zero means the API's default of 30 s.
	// Granted mounts remain until the containers have exited.
	TerminationGracePeriod time.Duration
	ImagePullSecrets       []corev1.LocalObjectReference
}

// Companion describes a container next to the runtime container, with the same user and group. It is the only one
// with a service account token.
type Companion struct {
	Image   string
	Command []string
	Args    []string
	Env     []corev1.EnvVar
	// MountGateway makes the granted mounts visible in the companion too.
	MountGateway bool
}

// PodTemplate returns a Pod template that can receive mounts, or an error that names a missing or
// invalid field. The template shares no memory with r.
//
// It does not check what r adds, such as Volumes or RuntimeClass. The chart's admission policy does
// that when a Pod is created, also in a server-side dry run.
func PodTemplate(r Runtime) (*corev1.PodTemplateSpec, error) {
	r = r.withDefaults()
	if err := r.validate(); err != nil {
		return nil, fmt.Errorf("build Pod template: %w", err)
	}
	template := &corev1.PodTemplateSpec{
		ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{r.Names.Label: "true"}},
		Spec:       r.spec(),
	}
	if r.RuntimeClass != "" {
		metav1.SetMetaDataAnnotation(&template.ObjectMeta, grant.GVisorForceSharedAnnotation(r.Volume), "true")
	}
	template = template.DeepCopy() // do not alias r's slices and maps
	if r.Reserve == "" {
		return template, nil
	}
	size, err := grant.ParseSize(r.Reserve)
	if err != nil {
		return nil, fmt.Errorf("build Pod template: Reserve: %w", err)
	}
	metav1.SetMetaDataAnnotation(&template.ObjectMeta, r.Names.Reserve, r.Reserve)
	requests := corev1.ResourceList{}
	maps.Copy(requests, template.Spec.Containers[0].Resources.Requests)
	requests[corev1.ResourceEphemeralStorage] = *resource.NewQuantity(size+requests.StorageEphemeral().Value(), resource.BinarySI)
	template.Spec.Containers[0].Resources.Requests = requests
	return template, nil
}

// validate checks the fields for which the API server would not give a clear error. r must have its defaults.
func (r Runtime) validate() error {
	switch {
	case r.Image == "":
		return fmt.Errorf("the runtime has no image")
	case r.User < 0 || r.Group < 0 || r.FSGroup < 0:
		return fmt.Errorf("user and group IDs must not be negative")
	case !strings.HasPrefix(r.MountPath, "/"):
		return fmt.Errorf("the mount path %q does not begin with a slash", r.MountPath)
	case r.TerminationGracePeriod < 0:
		return fmt.Errorf("the termination grace period %v is negative", r.TerminationGracePeriod)
	case r.Companion != nil && r.Companion.Image == "":
		return fmt.Errorf("the companion has no image")
	}
	return r.validateStart()
}

func (r Runtime) withDefaults() Runtime {
	r.Names = cmp.Or(r.Names, grant.NamesFor(""))
	r.Volume = cmp.Or(r.Volume, grant.DefaultVolumeName)
	r.MountPath = cmp.Or(r.MountPath, grant.DefaultMountPath)
	r.User = cmp.Or(r.User, DefaultUser)
	r.Group = cmp.Or(r.Group, DefaultGroup)
	r.BlockerImage = cmp.Or(r.BlockerImage, DefaultBlockerImage)
	r.NodeMountsImage = cmp.Or(r.NodeMountsImage, DefaultNodeMountsImage)
	r.ServiceAccount = cmp.Or(r.ServiceAccount, "default")
	return r
}

func (r Runtime) spec() corev1.PodSpec {
	spec := corev1.PodSpec{
		ServiceAccountName: r.ServiceAccount,
		// kubelet would put the token into every container.
		AutomountServiceAccountToken: ptr.To(false),
		// Service links would reveal every Service of the namespace to user code.
		EnableServiceLinks: ptr.To(false),
		SecurityContext: &corev1.PodSecurityContext{
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
		Containers:       []corev1.Container{r.container()},
		Volumes:          append([]corev1.Volume{r.volume()}, r.Volumes...),
		ImagePullSecrets: r.ImagePullSecrets,
	}
	if r.FSGroup != 0 {
		spec.SecurityContext.FSGroup = &r.FSGroup
	}
	if r.UserNamespace {
		spec.HostUsers = ptr.To(false)
	}
	if r.RuntimeClass != "" {
		spec.RuntimeClassName = &r.RuntimeClass
	}
	if r.TerminationGracePeriod != 0 {
		spec.TerminationGracePeriodSeconds = ptr.To(int64((r.TerminationGracePeriod + time.Second - 1) / time.Second))
	}
	if !r.AllowMetadataAccess {
		spec.InitContainers = []corev1.Container{r.blocker()}
	}
	if r.Companion != nil {
		spec.Containers = append(spec.Containers, r.companion())
		spec.Volumes = append(spec.Volumes, r.tokenVolume())
	}
	if !r.SkipWait {
		r.addSandboxCommands(&spec)
	}
	return spec
}

func (r Runtime) container() corev1.Container {
	env := r.Env
	if r.Home != "" {
		env = append([]corev1.EnvVar{{Name: "HOME", Value: r.Home}}, env...)
	}
	return corev1.Container{
		Name: DefaultRuntime, Image: r.Image, Command: r.Command, Args: r.Args, Env: env, Resources: r.Resources,
		SecurityContext: unprivileged(r.User, r.Group),
		VolumeMounts:    append([]corev1.VolumeMount{r.mount()}, r.Mounts...),
	}
}

// volume returns the gateway volume. It is memory-backed, because kubelet deletes a disk-backed
// volume recursively, even through a leftover mount. It is small, because it holds only mount
// points.
func (r Runtime) volume() corev1.Volume {
	return corev1.Volume{Name: r.Volume, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{
		Medium: corev1.StorageMediumMemory, SizeLimit: ptr.To(resource.MustParse("1Mi")),
	}}}
}

// mount returns the mount of the gateway volume. In a user namespace, runc cannot clear its read-only flag.
func (r Runtime) mount() corev1.VolumeMount {
	return corev1.VolumeMount{Name: r.Volume, MountPath: r.MountPath, ReadOnly: r.UserNamespace, MountPropagation: ptr.To(corev1.MountPropagationHostToContainer)}
}

// blocker returns the Pod's only privileged container. Its route belongs to the Pod's network
// namespace, so it outlives the container, and user code lacks NET_ADMIN to remove it. It uses
// "replace" rather than "add" because an init container may run again in the same namespace.
func (r Runtime) blocker() corev1.Container {
	return corev1.Container{
		Name: DefaultBlocker, Image: r.BlockerImage,
		Command: []string{"ip", "route", "replace", "blackhole", MetadataAddress + "/32"},
		SecurityContext: &corev1.SecurityContext{
			Privileged: ptr.To(true), RunAsUser: ptr.To[int64](0), RunAsGroup: ptr.To[int64](0), ReadOnlyRootFilesystem: ptr.To(true),
		},
	}
}

func (r Runtime) companion() corev1.Container {
	c := r.Companion
	container := corev1.Container{
		Name: DefaultCompanion, Image: c.Image, Command: c.Command, Args: c.Args, Env: c.Env,
		SecurityContext: unprivileged(r.User, r.Group),
		VolumeMounts:    []corev1.VolumeMount{{Name: tokenVolume, MountPath: tokenPath, ReadOnly: true}},
	}
	if c.MountGateway {
		container.VolumeMounts = append(container.VolumeMounts, r.mount())
	}
	return container
}

// tokenVolume returns the equivalent of kubelet's automounted volume (token, CA certificate and
// namespace), so that it can be mounted in only one container.
func (r Runtime) tokenVolume() corev1.Volume {
	return corev1.Volume{Name: tokenVolume, VolumeSource: corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{
		Sources: []corev1.VolumeProjection{
			{ServiceAccountToken: &corev1.ServiceAccountTokenProjection{ExpirationSeconds: ptr.To[int64](tokenSeconds), Path: "token"}},
			{ConfigMap: &corev1.ConfigMapProjection{
				LocalObjectReference: corev1.LocalObjectReference{Name: "kube-root-ca.crt"},
				Items:                []corev1.KeyToPath{{Key: "ca.crt", Path: "ca.crt"}},
			}},
			{DownwardAPI: &corev1.DownwardAPIProjection{Items: []corev1.DownwardAPIVolumeFile{{
				Path: "namespace", FieldRef: &corev1.ObjectFieldSelector{APIVersion: "v1", FieldPath: "metadata.namespace"},
			}}}},
		},
	}}}
}

func unprivileged(user, group int64) *corev1.SecurityContext {
	return &corev1.SecurityContext{
		RunAsUser: &user, RunAsGroup: &group, RunAsNonRoot: ptr.To(true),
		AllowPrivilegeEscalation: ptr.To(false),
		Capabilities:             &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
		SeccompProfile:           &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
	}
}
